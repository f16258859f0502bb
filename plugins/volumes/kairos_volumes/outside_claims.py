"""The ledger topic `volume-offsite-claims`, which tells all machines and commands what the outside copy has.

A writer replaces its entry after each complete run: {"time", "cluster_uid", "keeps_all", "claims": [the fields
of a `CopiedClaim`, …], "more": true if some do not fit}.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kairos_core import JobHost
from kairos_volumes.record import CLAIM
from kairos_volumes.topics import MAX_ENTRY, OFFSITE, OFFSITE_CLAIMS, is_node

_OTHER_FIELDS = 300
"""Bytes of an entry besides its claims."""


class CopiedClaim(NamedTuple):
    """`time` and `size` are those of its newest backup in the copy.

    The copy counts as current `until` that network time. It is 0 for a copy that is damaged, or is not continued.
    """

    claim: str
    time: int
    size: int
    until: int


def describe_claims(claims: Iterable[CopiedClaim]) -> dict[str, Any]:
    """Return the fields `claims` and `more`. Deleted claims come first, because nothing else would show them."""
    rows = []
    room = MAX_ENTRY - _OTHER_FIELDS
    for each in sorted(claims, key=lambda each: (bool(each.until), each.claim)):
        room -= len(json.dumps(each)) + 2
        if room > 0:
            rows.append(list(each))
    return {"claims": rows, "more": room <= 0}


def newest_entry(host: JobHost) -> Mapping[str, Any]:
    """Return the entry of the last run by a machine that still has `p2p.offsite`, or {}. Masters come first."""
    writers = {peer for peer in host.cluster_entries(OFFSITE) if is_node(host, peer)}
    masters = host.cluster.masters & writers if host.cluster else ()
    entries = [entry for peer, entry in host.cluster_entries(OFFSITE_CLAIMS).items() if peer in (masters or writers)]
    return max((each for each in entries if _is_number(each.get("time"))), key=lambda each: each["time"], default={})


def claims_in(entry: Mapping[str, Any]) -> dict[str, CopiedClaim]:
    """Return the valid rows of an entry, by claim."""
    found = {}
    rows = entry.get("claims")
    for row in rows if isinstance(rows, list) else ():
        match row:
            case [str(claim), when, size, until, *_] if CLAIM.fullmatch(claim) and _is_number(when, size, until):
                found[claim] = CopiedClaim(claim, min(when, 1 << 35), size, until)
    return found


def current_claims(host: JobHost) -> set[str]:
    """Return the claims whose copy outside the cluster is current."""
    now = time.time() + host.clock_offset
    return {each.claim for each in claims_in(newest_entry(host)).values() if now <= each.until}


def _is_number(*values: object) -> bool:
    return all(type(each) is int and 0 <= each < 1 << 63 for each in values)
