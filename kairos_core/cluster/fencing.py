"""Fencing: when two clusters of one network meet, one stays and the other is fenced off until an operator decides.

Two clusters arise where more nodes voted than the quorum covers, and two parts of the network decided without knowing
of each other. Nothing can undo that without loss, so nothing is destroyed: the nodes of the fenced cluster keep their
Kubernetes running, let no other node join, and say so.

A cluster counts as soon as its initialiser says that it has begun. The cluster whose proposer saw more nodes stays: so
fewer machines have to move. Among equals it is the one decided in the lower round, then the one with the lower id. All
three are fixed when the cluster is decided and signed with it, so all nodes agree, the answer never swings
with machines that come and go, and no clock decides.

Any member can claim a larger cluster, and invent its voters. So where the network names an operator's key, no claim
fences a cluster off: the one stays that the operator has confirmed. Until then nodes that run go on, and others wait.
"""

from __future__ import annotations

from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View

CONFIRM = "kairos cluster confirm NODE"
DISPUTED = f"members claim different clusters. Say which is yours, by a machine that you trust: {CONFIRM}"


def is_disputed(view: View, decision: Decision) -> bool:
    """Say whether a member claims another cluster, and the operator has yet to confirm one."""
    is_open = view.mandate is not None and view.confirmed is None
    return is_open and any(claim != decision for claim in view.claims.values())


def stronger(view: View, decision: Decision, has_begun: bool) -> Decision | None:
    """Return the cluster that fences this decision off, None if it is the one that stays.

    `has_begun`: this node is the initialiser of `decision` and has begun; the ledger may not show that yet.
    """
    if view.mandate is not None:
        return view.confirmed if view.confirmed != decision else None
    begun = {claim.cluster_id: claim for peer, claim in view.claims.items() if claim.init == peer != view.me}
    if has_begun:
        begun[decision.cluster_id] = decision
    if not begun:
        return None
    first = min(begun.values(), key=lambda each: (-each.seen, each.round, each.cluster_id))
    return first if first.cluster_id != decision.cluster_id else None
