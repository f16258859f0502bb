"""Decides which master writes the copy to a bucket. No I/O.

The masters form a queue, and the first one that is online writes. A master that begins to write moves to the front, so
that a returning master does not displace it. After a failure, it moves to the back. So a master with a broken uplink
hands over, and its successor stays. If the bucket is down, the masters take turns; each must pause after its failure.

Each plugin has its own queue. Its ledger entries contain these fields:

    setup      the `setup_id` of the master's settings. Only masters with the newest settings may write
    since      the network time at which it first ran with them
    position   its place in the queue; the lowest comes first. It is no time, so a wrong clock cannot disturb it

Masters that cannot reach each other may both write. Each adds new files and a new index. The later index may lack the
other master's backup, which the next run adds again.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from typing import Any

from kairos_core.model import PeerId
from kairos_sdk.offsite_settings import OffsiteSettings

Entries = Mapping[PeerId, Mapping[str, Any]]


def setup_id(settings: OffsiteSettings) -> str:
    """Return a name for one run of `kairos backup mirror`, which encrypts the cluster's file again each time."""
    cluster_file = settings.cluster_file.get_secret_value() if settings.cluster_file else ""
    return hashlib.sha256(f"{settings.destination} {cluster_file}".encode()).hexdigest()[:16]


def choose_writer(entries: Entries, online: Collection[PeerId]) -> PeerId | None:
    """Return the master that should write, given the entries of the masters. Return None if none is online."""
    present = {peer: entry for peer, entry in entries.items() if peer in online}
    if not present:
        return None
    newest = max(present, key=lambda peer: (_number(present[peer], "since"), peer))
    current = [peer for peer, entry in present.items() if entry.get("setup") == present[newest].get("setup")]
    return min(current, key=lambda peer: (_number(present[peer], "position"), peer))


def front_position(entries: Entries, me: PeerId) -> int:
    """Return the position of a master that begins to write. It changes only if another master is not behind it."""
    others = [_number(entry, "position") - 1 for peer, entry in entries.items() if peer != me]
    return min([_number(entries.get(me, {}), "position"), *others])


def back_position(entries: Entries, me: PeerId) -> int:
    """Return the position of a master that has failed. It changes only if another master is not before it."""
    others = [_number(entry, "position") + 1 for peer, entry in entries.items() if peer != me]
    return max([_number(entries.get(me, {}), "position"), *others])


def _number(entry: Mapping[str, Any], name: str) -> int:
    value = entry.get(name)
    return value if type(value) is int and abs(value) < 1 << 35 else 0
