"""Decides which of several clusters in one network is kept. No node may join the others. No I/O.

Two clusters form if two groups of machines each hold an election before they meet. Merging them would lose data, so
nothing is deleted: a fenced cluster's nodes keep Kubernetes running, let no other node join, and report their state.
Only a cluster that nobody has used then moves by itself (`unused`).

A running cluster is fenced only by a verdict (`verdicts`), which has one of two sources:

- The node that created a new cluster finds that another one is older (`age`). It compares an upper bound of its own
  cluster's age with a lower bound of the other's, so a late message can delay the verdict, but cannot reverse it.
- The administrator chooses, with `kairos cluster adopt`.

Any member can claim a great age. So in a network with an operator key there are no verdicts: the cluster confirmed by a
signed order is kept (`histories`). Until one cluster is chosen, running nodes continue and the others wait.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations.age import Age
from kairos_core.cluster.generations.verdicts import MAX_VERDICTS, Verdict, merged
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import View
from kairos_core.model import PeerId, Role

SAME_TIME = 10.0
"""Seconds within which two clusters count as created together, as by a partition. The larger one is then kept."""

UNUSED = 3600.0
"""The age in seconds up to which size may decide between such clusters. Later, either may have the user's data."""

ESTABLISHED = 7 * 86400.0
"""The age in seconds from which only the administrator can give a cluster up."""

LEAD = 0.01
"""The share of its age by which a cluster must be younger. A minute says nothing once both have run for days."""

CONFIRM = "kairos cluster confirm NODE"
DISPUTED = f"members claim different clusters. Confirm yours by naming a node that you trust: {CONFIRM}"
UNDECIDED = "this network has more than one cluster. To compare them and choose one, run: kairos doctor"


def is_disputed(view: View, decision: Decision) -> bool:
    """Return True if a network with an operator key has several clusters, and the administrator has not chosen one."""
    if view.signed_rivals:
        return True
    is_open = view.mandate is not None and view.chosen is None
    return is_open and any(claim != decision for claim in view.claims.values())


def is_undecided(view: View, decision: Decision) -> bool:
    """Return True if a network without an operator key has several running clusters, and none is chosen yet."""
    if view.mandate is not None or not rivals(view, decision):
        return False
    running = _running(view)
    return len({_kept_instead(view, running, cluster_id) for cluster_id in running}) > 1


def stronger(view: View, decision: Decision, has_begun: bool) -> Decision | None:
    """Return the rival cluster that takes precedence over the elected cluster, or None if there is no such rival.

    `has_begun`: this node has started the cluster of `decision`; the ledger may not show that yet.
    """
    if view.mandate is not None:
        return view.chosen if view.chosen != decision else None
    if not rivals(view, decision):
        return None
    ours = decision.cluster_id
    running = _running(view)
    if has_begun or decision.continues is not None:
        running[ours] = decision
    # A cluster that has not started gives way to whichever is kept.
    kept = {_kept_instead(view, running, each) for each in ([ours] if ours in running else running)}
    return running[kept.pop()] if len(kept) == 1 and ours not in kept else None


def verdict_by_age(view: View, decision: Decision, at_most: float) -> Verdict | None:
    """Return the verdict against this node's cluster, which is `at_most` seconds old, if it is safe to give one."""
    # A restored cluster's data may be older than the cluster.
    if at_most >= ESTABLISHED or decision.origin or not view.claims.keys() <= view.nodes.keys():
        return None
    running = _running(view)
    for cluster_id, rival in running.items():
        if cluster_id == decision.cluster_id or _kept_instead(view, running, cluster_id) != cluster_id:
            continue
        members = [peer for peer, claim in view.claims.items() if claim.cluster_id == cluster_id]
        ages = [view.ages[peer].at_least for peer in members if peer in view.ages]
        if not ages or roles.masters(view, rival).isdisjoint(members):  # perhaps the last worker of a former cluster
            continue
        loses_tie = at_most < UNUSED and _size(rival) < _size(decision)
        lead = -SAME_TIME if loses_tie else max(SAME_TIME, LEAD * at_most)
        if max(ages) > at_most + lead:
            return Verdict(0, decision.cluster_id, cluster_id)
    return None


def masters_ages(view: View, decision: Decision, members: Iterable[PeerId]) -> list[Age]:
    """Return the ages that the masters among a cluster's members report."""
    masters = roles.masters(view, decision)
    return [view.ages[peer] for peer in members if peer in masters and peer in view.ages]


def rivals(view: View, decision: Decision) -> set[str]:
    """Return the IDs of the other clusters that nodes are in."""
    others = (peer for peer, claim in view.claims.items() if claim.cluster_id != decision.cluster_id)
    return {view.claims[peer].cluster_id for peer in others if view.wish_of(peer) is not Role.NONE}


def abandoned_for(view: View, decision: Decision) -> str | None:
    """Return the ID of the cluster to which all masters of this cluster have moved, if they have."""
    claims = (view.claims.get(peer, decision) for peer in roles.masters(view, decision))
    ids = {claim.cluster_id for claim in claims}
    return None if decision.cluster_id in ids else min(ids, default=None)


def _running(view: View) -> dict[str, Decision]:
    """Return the clusters that have started, by ID. If its first master describes a cluster, that version counts."""
    running: dict[str, Decision] = {}
    for peer, claim in sorted(view.claims.items()):
        node = view.nodes.get(peer)
        if view.wish_of(peer) is Role.NONE:
            continue
        if peer == claim.init:
            running[claim.cluster_id] = claim
        elif peer in view.ages or (node and node.serves == claim.cluster_id):
            running.setdefault(claim.cluster_id, claim)
    return dict(sorted(running.items())[:MAX_VERDICTS])


def _kept_instead(view: View, running: Mapping[str, Decision], cluster_id: str) -> str:
    """Follow the verdicts from a running cluster to the one that is kept, which may be the same cluster."""
    kept = {each.cluster_id: each.kept for each in merged(view.verdicts.values())}
    # The masters may have moved to another cluster without a verdict.
    kept |= {each: other for each, claim in running.items() if (other := abandoned_for(view, claim))}
    path = [cluster_id]
    while (following := kept.get(path[-1], path[-1])) != path[-1]:
        if following in path:  # the verdicts contradict each other
            return cluster_id
        path.append(following)
    return next(each for each in reversed(path) if each in running)


def _size(decision: Decision) -> tuple[int, int, str]:
    """Return a sort key that puts the cluster first whose election had the most nodes."""
    return -decision.seen, decision.round, decision.cluster_id
