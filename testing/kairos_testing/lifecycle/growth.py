"""Decides whether the sizes of a cluster stay bounded. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from kairos_core.gossip.state_machine import REPLAY_MEMORY
from kairos_core.node.network_time import MAX_CLOCKS

MARGIN = 0.1
"""The share by which a peak may exceed the earlier one. A steady leak adds half from the second year to the third."""

SLACK = {"entries": 4, "tasks": 3, "sockets": 3, "files": 3, "items": 8, "bytes": 8192}
"""For each unit, a further amount. It covers work in progress, and the few objects that the user adds in a year."""

LIMITS = {
    "Enrollment._away": 4 + 2 * 4,  # after a jump in time, both peers are listed; a former peer would exceed it
    "Gossip._nonces": 2 * REPLAY_MEMORY + 2,  # a pair of sets
    "MemberState.overdue": 3 * 4 * 3,  # for each of three peers, four pairs; those of former peers would exceed it
    "SystemClock._heard": MAX_CLOCKS,
    "ledger.db-wal": 1100 * 4120,  # SQLite checkpoints after the commit that reaches 1,000 pages (sqlite.org/wal.html)
}
"""The largest size of each container or file that has a limit. Below that, their size at a visit says nothing."""

_CYCLIC = (*LIMITS, "Shelf.uses", "/var/lib/kairos/volumes/holder/files")
"""The places that are compared only by themselves. In a machine's sum, their high peaks would hide a leak."""


class Gauge(NamedTuple):
    """Something that is counted on a machine. `place` is a directory, or the attribute that holds a container."""

    machine: str
    unit: str
    place: str = ""


Sizes = Mapping[Gauge, int]


def grown(earlier: Sequence[Sizes], later: Sequence[Sizes], units: Collection[str] = SLACK.keys()) -> list[str]:
    """Describe each gauge with one of these units whose peak has grown by more than the margin, or is above its limit.

    The sums for each machine are compared too, because a leak may use a new place each time.
    """
    before = _peaks(earlier)
    found = []
    for gauge, peak in sorted(_peaks(later).items()):
        old = before.get(gauge, 0)
        allowed = LIMITS.get(gauge.place, old * (1 + MARGIN) + SLACK[gauge.unit])
        if gauge.unit in units and peak > allowed:
            place = f" in {gauge.place}" if gauge.place else ""
            change = f"are {peak}, above {allowed}" if gauge.place in LIMITS else f"have grown from {old} to {peak}"
            found.append(f"the {gauge.unit}{place} of {gauge.machine} {change}")
    return found


def largest(sizes: Sizes, unit: str) -> int:
    """Return the sum of a unit on the machine that has most."""
    return max((size for gauge, size in _sums(sizes).items() if gauge.unit == unit), default=0)


def _peaks(samples: Sequence[Sizes]) -> dict[Gauge, int]:
    peaks: dict[Gauge, int] = {}
    for sizes in samples:
        steady = {gauge: size for gauge, size in sizes.items() if gauge.place not in _CYCLIC}
        for gauge, size in {**sizes, **_sums(steady)}.items():
            peaks[gauge] = max(size, peaks.get(gauge, 0))
    return peaks


def _sums(sizes: Sizes) -> dict[Gauge, int]:
    sums: dict[Gauge, int] = {}
    for gauge, size in sizes.items():
        whole = Gauge(gauge.machine, gauge.unit)
        sums[whole] = sums.get(whole, 0) + size
    return sums
