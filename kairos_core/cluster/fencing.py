"""Decides which of two clusters in one network wins. No node may join the losing cluster until an admin acts.

Two clusters can form if there are more voters than the quorum covers, and two partitions elect independently. Merging
them would lose data, so nothing is deleted: the fenced cluster's nodes keep Kubernetes running, let no other node join,
and report their state.

A cluster counts once its initialiser reports that it has started. The cluster whose proposer saw more nodes wins, so
that fewer machines have to move; ties go to the lower round, then the lower ID. All three are fixed and signed with the
decision, so all nodes agree, regardless of clocks and of machines that come and go.

Any member can claim a larger cluster with fake voters. So in a network with an operator key, claims fence nothing: the
cluster confirmed by a signed order wins. Until then, running nodes continue and the others wait.
"""

from __future__ import annotations

from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View

CONFIRM = "kairos cluster confirm NODE"
DISPUTED = f"members claim different clusters. Confirm yours by naming a node that you trust: {CONFIRM}"


def is_disputed(view: View, decision: Decision) -> bool:
    """Return True if members disagree on which cluster was elected, and the administrator has not confirmed one."""
    is_open = view.mandate is not None and view.confirmed is None
    return is_open and any(claim != decision for claim in view.claims.values())


def stronger(view: View, decision: Decision, has_begun: bool) -> Decision | None:
    """Return the rival cluster that takes precedence over the elected cluster, or None if there is no such rival.

    `has_begun`: this node is the initialiser of `decision` and has started it; the ledger may not show that yet.
    """
    if view.mandate is not None or view.confirmed is not None:
        return view.confirmed if view.confirmed != decision else None
    begun = {claim.cluster_id: claim for peer, claim in view.claims.items() if claim.init == peer != view.me}
    if has_begun:
        begun[decision.cluster_id] = decision
    if not begun:
        return None
    first = min(begun.values(), key=lambda each: (-each.seen, each.round, each.cluster_id))
    return first if first.cluster_id != decision.cluster_id else None
