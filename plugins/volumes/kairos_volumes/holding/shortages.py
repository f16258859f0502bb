"""Turns the shortages that holders publish into lines of the status."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from kairos_core import JobHost, safe_name
from kairos_sdk.text import clean
from kairos_volumes.record import CLAIM
from kairos_volumes.topics import DAMAGED, FEW, HOLDERS, OWN_MACHINE, is_node, is_online

MAX_SHOWN = 20
"""Claims whose shortages are shown. Many claims usually have the same cause."""


def shortages(host: JobHost, mentioned: Collection[str]) -> list[tuple[str, bool, str, str]]:
    """Return the claim, whether the status fails, the message and the remedy. The master has `mentioned` some."""
    found: dict[str, tuple[str, bool, str, str]] = {}
    for claim, kind, reason, holder in sorted(_published(host), key=lambda each: each[1] != OWN_MACHINE):
        fix = "fix the cause; the holders then copy them by themselves"
        if kind == OWN_MACHINE and reason:
            message = f"the volume {claim} has backups that are only on its own machine, {holder}. {reason}"
            found.setdefault(claim, (claim, True, message, fix))
        elif kind == OWN_MACHINE and claim not in mentioned:  # the cluster has no other machine
            remedy = "add a machine, or run: kairos volume export DIRECTORY"
            found.setdefault(claim, (claim, False, f"the volume {claim} has backups only on its own machine", remedy))
        elif kind == FEW:
            message = f"the volume {claim} has backups that lack their second copy. {reason}"
            found.setdefault(claim, (claim, False, message, fix))
        elif kind == DAMAGED:
            message = f"the volume {claim} has backups that are damaged on {holder}, and no machine can repair them"
            found.setdefault(claim, (claim, False, message, f"check that disk, and see: kairos logs {holder}"))
    return list(found.values())[:MAX_SHOWN]


def _published(host: JobHost) -> Iterator[tuple[str, str, str, str]]:
    entries = host.published(HOLDERS)
    for member in host.members():
        rows = entries.get(member.peer, {}).get("short")
        if isinstance(rows, list) and is_online(host, member.peer) and is_node(host, member.peer):
            for row in rows:
                match row:
                    case [str(claim), str(kind), str(reason)] if CLAIM.fullmatch(claim):
                        yield claim, kind, clean(reason, 400), safe_name(member.name, member.peer)
