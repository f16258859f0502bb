"""The controller's steps for a node that leaves its cluster, steps down as a master, or replaces a dead machine."""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster.actions import Actions, Publication, Spec, with_durable
from kairos_core.cluster.durable_state import without_kubernetes
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Moment
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.masters import master_replacement
from kairos_core.cluster.removal import node_removal, succession
from kairos_core.cluster.view import Phase, Replacement, View
from kairos_core.ledger import buckets
from kairos_core.model import EngineState, Role


def leave(base: Actions, view: View, spec: Spec, moment: Moment) -> Actions:
    """Request this node's removal from its cluster, then uninstall Kubernetes, then run without a role."""
    durable = base.local.durable
    is_dismissed = base.local.is_dismissed or not spec.has_engine
    if is_dismissed and durable.runs is not None and node_removal.is_over(view, base.decision, durable):
        durable = without_kubernetes(durable, moment.draw)
    base = replace(base, role=Role.NONE, local=replace(base.local, durable=durable))
    if is_dismissed or not node_removal.is_postponed(view, base.decision, durable):
        asked = tuple(Publication(*entry) for entry in node_removal.request(view, durable, stopped=is_dismissed))
        base = replace(base, publish=(*base.publish, *asked))
    if durable.runs is None and (spec.automatic or is_dismissed):
        if durable.leaving:
            return replace(base, phase=Phase.LEFT, message="has left the network")
        if spec.has_engine and view.overrides.get(view.me) is Role.WORKER:
            return replace(base, phase=Phase.WAITING, message="has left the cluster, and joins again as a worker")
        why = "its role is set to none" if spec.has_engine else "no Kubernetes engine is installed"
        return replace(base, phase=Phase.READY, message=f"takes no role: {why}")
    if is_dismissed or not node_removal.is_out(view, base.decision, durable):
        message = node_removal.leave_status_message(view, base.decision, durable, stopped=is_dismissed)
        return replace(base, phase=Phase.LEAVING, message=message)
    engine = base.local.engine
    problem = f": {engine.message}" if engine.state is EngineState.FAILED else ""
    return replace(base, dismiss=True, phase=Phase.LEAVING, message=f"leaving: Kubernetes is being removed{problem}")


def step_down(base: Actions, view: View, decision: Decision) -> Actions:
    """Stop this replaced master and request its removal from the cluster, so that it can rejoin as a worker."""
    is_outdated = continuation.is_outdated(decision, base.local.durable)
    if base.local.is_stopped and is_outdated and succession.has_lost_name(view, decision, base.local.durable):
        return with_durable(base, is_demoted=True, tokens=None, intent=None, serves=False, node_name=None)
    if base.local.is_stopped and node_removal.is_over(view, decision, base.local.durable):
        if is_outdated:
            base = with_durable(base, is_demoted=True, tokens=None, intent=None)
        return with_durable(base, serves=False)
    message = "this master was replaced while it was unreachable: it joins again as a worker"
    if is_outdated:
        message = continuation.FENCED
    base = replace(base, phase=Phase.WAITING, message=message)
    if not base.local.is_stopped:
        return replace(base, stop=True)
    withdrawn = Publication(buckets.CLUSTERS, f"{decision.cluster_id}/{view.me}", None)
    request = Publication(*master_replacement.last_request(view, base.local.durable))
    return replace(base, publish=(*base.publish, withdrawn, request))


def take_over(base: Actions, view: View, spec: Spec, replacement: Replacement, moment: Moment) -> Actions:
    """Take the next step to replace a dead machine. The phase is "waiting" or "leaving" if the node must not run."""
    decision = base.decision
    durable = base.local.durable
    assert decision is not None
    done = succession.taken_over(durable, replacement, spec.name)
    if succession.is_only_master(view, decision, view.me):
        return replace(base, local=replace(base.local, durable=done))
    is_deleted = succession.is_node_deleted(view, decision, replacement)
    if durable.runs is not None:  # first the dead machine: if both are masters, etcd needs this one to remove it
        if is_deleted and durable.runs == decision.cluster_id:
            return leave(base, view, spec, moment)
        return base
    base = with_durable(base, node_name=None)
    if not is_deleted:
        step = "a master to delete its Node"
    elif succession.is_in_use(view, replacement.node):  # even by this machine: masters do not delete such a Node
        step = f"the node name {replacement.node}, which is still in use"
    elif base.local.attachment is None:
        step = "its address"
    else:
        return replace(base, local=replace(base.local, durable=replace(done, node_name=replacement.node or None)))
    return replace(base, phase=Phase.WAITING, message=f"replacing {replacement.name}: waiting for {step}")


def remove_leaving_nodes(base: Actions, view: View, decision: Decision) -> Actions:
    """On a ready master, add actions that remove the nodes that have asked to leave the cluster."""
    deletions = tuple(Publication(*entry) for entry in node_removal.forgotten(view, decision))
    is_ready = base.local.engine.state is EngineState.READY
    leaving = node_removal.nodes_to_remove(view, decision) if is_ready else ()
    return replace(base, publish=(*base.publish, *deletions), expel=(*leaving, *base.expel))
