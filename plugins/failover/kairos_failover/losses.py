"""Decides whether a node is lost. No I/O.

Gossip notices a silent agent within seconds, but cannot tell a stopped agent from a dead machine. The kubelet's Lease
can: it is renewed every 10 s while the machine runs. Its date comes from the kubelet's clock, so only a change counts.
If only Kubernetes fails on a machine, gossip notices nothing, but the Node stops being Ready.

Source: kubernetes.io, reference/node/node-status; k8s.io/component-helpers, apimachinery/lease.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from kairos_core import Member

LONGEST_STEP = 3.0
"""Seconds that may count between two readings of a Lease. In a longer pause, the API server may not have answered."""

OUTAGE = 10.0
"""Seconds without a reading in which a kubelet may have tried in vain to renew its Lease."""

RECOVERY = 15.0
"""Seconds that a kubelet gets after such an outage. It repeats a failed request within 7 s, or in its next turn."""

TOGETHER = 90.0
"""Seconds within which two faults may have one cause. Kubernetes notices a fault up to a minute later than gossip."""

NOT_READY = "NotReady"
"""Takes the place of the renewal while a kubelet reports a failure itself, since it then keeps renewing its Lease."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeView:
    """A Node, and its machine. It has none if it was joined by hand, or has been offline for a day.

    It `reports_failure` if its condition Ready is False, and not Unknown. It `is_tainted` once it was declared lost.
    """

    name: str
    is_ready: bool
    machine: Member | None
    reports_failure: bool = False
    is_tainted: bool = False

    @property
    def is_alive(self) -> bool:
        """True if gossip reaches its machine. Without a machine, Kubernetes' opinion counts."""
        return self.machine.alive if self.machine else self.is_ready

    @property
    def is_healthy(self) -> bool:
        """True if neither gossip nor Kubernetes has noticed a fault."""
        return self.is_alive and self.is_ready


def suspects(nodes: Collection[NodeView], since: Mapping[str, float] | None = None) -> set[str]:
    """Return the Nodes that are lost unless their Leases change. `since` says when their faults have begun.

    If a whole site is silent, or half of the nodes have become silent together, a link has probably failed, and the
    pods still run behind it. A single silent node, and those that were lost at another time, say nothing about that.
    """
    began = {each.name: (since or {}).get(each.name, 0.0) for each in nodes}
    silent = [each for each in nodes if not each.is_healthy and not each.reports_failure]
    starts = sorted(began[each.name] for each in silent if not each.is_tainted)
    sites = {each.machine.site for each in nodes if each.machine and each.machine.alive}

    def is_excused(node: NodeView) -> bool:
        if node.machine and (node.machine.is_in_maintenance or node.machine.site not in sites):
            return True
        start = began[node.name]
        together = bisect_right(starts, start + TOGETHER) - bisect_left(starts, start - TOGETHER)
        return together > 1 and together >= len(nodes) - len(silent)

    return {each.name for each in nodes if not each.is_healthy and not is_excused(each)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Silence:
    """A suspect's Lease has shown this `renewal` for `seconds` in which the API server answered."""

    renewal: str
    seconds: float
    read_at: float


def observe(before: Silence | None, renewal: str, now: float, after: float) -> Silence:
    """Add a reading of a suspect's Lease. The node is lost once the result has `after` seconds.

    An empty `renewal` stands for a missing Lease, which proves nothing.
    """
    if before is None or not renewal or renewal != before.renewal:
        return Silence(renewal=renewal, seconds=0.0, read_at=now)
    step = now - before.read_at
    if step > OUTAGE:
        seconds = min(before.seconds, max(after - RECOVERY, 0.0))
    else:
        seconds = before.seconds + min(step, LONGEST_STEP)
    return Silence(renewal=renewal, seconds=seconds, read_at=now)
