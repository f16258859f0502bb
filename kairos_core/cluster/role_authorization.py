"""Says whose wishes count once a cluster is decided: no worker makes a master, itself least of all. Pure.

Before the decision every wish counts, since nobody has more to say than another. From then on the masters are those of
the decision and those that they assign:

- `p2p.role: master…` in a machine's own file no longer makes it one. It takes a place that is vacant as any other does.
- `kairos role set` counts as before, unless it ran on a worker and gives a node the role of a master, or takes it from
  one. A bridge counts: its operator has the network's token, and gets the kubeconfig too. So does a node that nobody
  knows any more, since what a bridge has set outlives it.

A new generation gives the cluster up, so one worker's word is not enough for it (`view_builder.Electorate`). A master's
is, and that of as many members as decide an election. Others support what one of them asks for once no master has been
ready for long: then the cluster is lost, and an operator may ask on any machine.

Where the network names an operator's key, roles, generations and the kubeconfig of a bridge come by signed orders alone
(`view.Mandate`).
"""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster import roles
from kairos_core.cluster.durable_state import Leaving
from kairos_core.cluster.election import SETTLE
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View
from kairos_core.model import EngineState, PeerId, Role


def settled(view: View, decision: Decision | None) -> View:
    """Return the view with only those wishes that count in the decided cluster; the same object if all do."""
    if decision is None:
        return view
    masters = roles.masters(view, decision)
    void = {peer for peer, role in view.overrides.items() if not _counts(view, masters, peer, role)}
    late = {p for p, node in view.nodes.items() if node.wish and node.wish.is_master and p not in masters}
    if decision.masters is None:
        late = set()  # a second master would be a second cluster: it waits for an operator
    if void:
        view = replace(view, overrides={peer: role for peer, role in view.overrides.items() if peer not in void})
    if late:
        nodes = {peer: replace(node, wish=None) if peer in late else node for peer, node in view.nodes.items()}
        view = replace(view, nodes=nodes)
    return view


def obeying(local: LocalState, view: View) -> LocalState:
    """Return the state of a node that follows the confirmed cluster, unless it would give up another for that."""
    durable, confirmed = local.durable, view.confirmed
    decided = durable.ballots.decided
    if confirmed is None or confirmed == decided or confirmed.generation != durable.generation:
        return local
    if decided is not None and decided.cluster_id in (durable.runs, durable.intent):
        return local
    return replace(local, durable=replace(durable, ballots=replace(durable.ballots, decided=confirmed)))


def erasing(local: LocalState, view: View) -> LocalState:
    """Return the state of a node that leaves at once if it is revoked: it removes Kubernetes and its own keys."""
    return replace(local, durable=replace(local.durable, leaving=Leaving.AT_ONCE)) if view.me in view.revoked else local


def operators(view: View) -> frozenset[PeerId]:
    """Return the bridges that get the kubeconfig: those with a grant; without a key, all that call themselves one."""
    if view.mandate is not None:
        return view.mandate.operators
    return frozenset(peer for peer, node in view.nodes.items() if node.kind == "operator")


def may_set(view: View, masters: set[PeerId], setter: PeerId, peer: PeerId, role: Role) -> bool:
    """Say whether a role counts that was set for `peer` on the node `setter`."""
    node = view.nodes.get(setter)
    is_worker = node is not None and node.kind == "node" and setter not in masters
    return not is_worker or not (role.is_master or peer in masters)


def _counts(view: View, masters: set[PeerId], peer: PeerId, role: Role) -> bool:
    setter = view.setters.get(peer)
    return setter is None or may_set(view, masters, setter, peer, role)


def is_served(view: View, decision: Decision | None) -> bool:
    """Say whether a master is here and ready; before the decision is known, whether any member says so of itself."""
    masters = roles.masters(view, decision) if decision else view.reports.keys()
    reports = (view.reports[peer] for peer in masters & view.alive if peer in view.reports)
    return any(each.engine == EngineState.READY and each.role.startswith(Role.MASTER) for each in reports)


def generation_to_support(view: View, decision: Decision | None, unserved: float | None, outage: float) -> int:
    """Return the generation for which this node speaks: its own, or the next one once no master was ready for long.

    `unserved` is for how many seconds that is so. Without a decision there is nothing to lose, and newcomers need
    SETTLE alone to hear of the cluster that there is.
    """
    wait = outage if decision else SETTLE
    is_lost = unserved is not None and unserved >= wait
    return max(view.generation, view.supported, view.asked if is_lost else 0)
