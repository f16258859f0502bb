"""Tracks whether a new cluster has ever had a ready master. Until then it has no backup, and cannot move. No I/O.

Each node that learns of a new cluster says "never ready" in its claim, until it sees a ready master or a claim without
that word. So one witness of a ready master is enough, and a node that cannot tell counts as one.
"""

from dataclasses import replace

from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import Report, View
from kairos_core.model import EngineState


def with_first_start(before: DurableState, durable: DurableState, view: View) -> DurableState:
    """Begin to wait for the first ready master of a cluster that this node has just learned of, or end that wait."""
    decision = durable.ballots.decided
    if decision is None or decision.continues is not None:
        return replace(durable, never_ready="") if durable.never_ready else durable
    has_its_memory = before.ballots.recovery is None
    is_new = decision != before.ballots.decided and durable.runs != decision.cluster_id and has_its_memory
    is_waiting = is_new or durable.never_ready == decision.cluster_id
    never_ready = decision.cluster_id if is_waiting and not _may_have_been_ready(view, decision) else ""
    return durable if never_ready == durable.never_ready else replace(durable, never_ready=never_ready)


def was_never_ready(view: View, decision: Decision | None) -> bool:
    """Return True if all nodes of a cluster say that none of its masters has ever been ready."""
    if decision is None or decision.continues is not None:
        return False
    has_witness = any(view.claims[peer] == decision for peer in view.never_ready)
    return has_witness and not _may_have_been_ready(view, decision)


def _may_have_been_ready(view: View, decision: Decision) -> bool:
    if any(view.reports.get(peer, Report()).engine == EngineState.READY for peer in roles.masters(view, decision)):
        return True
    return any(claim == decision and peer not in view.never_ready for peer, claim in view.claims.items())


def refusal(master: str) -> str:
    """Return why a command cannot work with such a cluster, and what works instead."""
    return (
        f"the master {master} has never been ready, so it cannot hand over a cluster. To go on without it, choose a "
        "new master: kairos cluster new-generation"
    )
