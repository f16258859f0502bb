"""Names the machines that are off while a single one runs the cluster's volumes and holds their backups."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice

from kairos_core import JobHost, PeerId
from kairos_core.cluster.machine_names import safe_name

MAX_NAMED = 3
"""Machines that one message names. The messages of all volumes share one ledger entry."""

MAX_EXPIRED = 8
"""Machines that are read from one master's entry. It lists no more."""


def offline_holders(host: JobHost) -> str:
    """Return a clause such as "desktop is offline" if only one of several nodes is online, and otherwise ""."""
    nodes = [each for each in host.cluster_members() if each.role]
    offline = {each.peer: each.name for each in nodes if not each.alive}
    offline |= {peer: name for peer, name in _expired(host) if not host.is_member(peer)}
    names = sorted(safe_name(name, peer) for peer, name in offline.items())
    if not names or sum(each.alive for each in nodes) > 1:
        return ""
    if len(names) == 1:
        return f"{names[0]} is offline"
    if len(names) > MAX_NAMED:
        names[MAX_NAMED:] = [f"{len(names) - MAX_NAMED} more"]
    return f"{', '.join(names[:-1])} and {names[-1]} are offline"


def _expired(host: JobHost) -> Iterator[tuple[PeerId, str]]:
    """Yield the machines that have been off for over a day. They are no members, but the masters still expect them."""
    reports = host.cluster_entries("master-reports")
    for master in host.cluster.masters if host.cluster else ():
        expired = reports.get(master, {}).get("expired")
        for text, name in islice(expired.items(), MAX_EXPIRED) if isinstance(expired, Mapping) else ():
            with suppress(ValueError):
                yield PeerId.parse(str(text)[:64]), str(name)
