"""Authorizes role changes after the election. A worker cannot promote any node, including itself. No I/O.

Before the election, every requested role counts. After it, the masters are the elected ones and those that they assign:

- `p2p.role: master…` in a machine's own config no longer makes it a master. It may fill a vacancy like any node.
- `kairos role set` still counts, unless it ran on a worker and grants or removes a master role. It counts on a bridge,
whose user has the network token and gets the kubeconfig anyway. It also counts if its author is no longer known,
because a role set on a bridge outlives the bridge.

A new generation abandons the cluster, so one worker cannot start it (`view_builder.Electorate`). One master can, and so
can a quorum of members. Other nodes support a single request once no master has been ready for a long time: the cluster
is then lost, and an administrator may make the request on any machine.

In a network with an operator key, only signed orders set roles and generations, or give a bridge the kubeconfig
(`view.OrderedState`). Without one, any member can restore the cluster (`continuation`), as it can read the backups.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from kairos_core.cluster.durable_state import Leaving
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import SETTLE
from kairos_core.cluster.generations.fencing import stronger
from kairos_core.cluster.generations.histories import MAX_CLUSTERS
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.masters import roles
from kairos_core.cluster.removal import leave_requests
from kairos_core.cluster.view import GENERATION_BYTES, View
from kairos_core.model import EngineState, PeerId, Role


def authorized_view(view: View, decision: Decision | None) -> View:
    """Return the cluster state without unauthorized role requests. If there are none, return the same object."""
    if decision is None:
        return view
    masters = roles.masters(view, decision)
    unauthorized = {peer for peer, role in view.overrides.items() if not _is_authorized(view, masters, peer, role)}
    late = {p for p, node in view.nodes.items() if node.wish and node.wish.is_master and p not in masters}
    if decision.masters is None and decision.continues is None:
        late = set()  # a second master would create a second cluster: it waits for an administrator
    if decision.continues is not None:  # the administrator has chosen these masters, whatever their p2p.role is
        late |= {peer for peer in decision.ha if peer in view.nodes and view.nodes[peer].wish is Role.WORKER}
    if unauthorized:
        view = replace(
            view, overrides={peer: role for peer, role in view.overrides.items() if peer not in unauthorized}
        )
    if (replacements := leave_requests.replacements(view, decision)) != view.replacements:
        view = replace(view, replacements=replacements)
    if late:
        nodes = {peer: replace(node, wish=None) if peer in late else node for peer, node in view.nodes.items()}
        view = replace(view, nodes=nodes)
    return view


def following_confirmed_cluster(local: LocalState, view: View) -> LocalState:
    """Switch this node to the cluster that the administrator has confirmed, unless it already runs another cluster."""
    durable = local.durable
    confirmed = view.confirmed
    decided = durable.ballots.decided
    if confirmed is None or confirmed == decided or confirmed.generation != durable.generation:
        return local
    if decided is not None and confirmed.continues is not None and decided.cluster_id == confirmed.cluster_id:
        if view.mandate is None and decided.continues is not None and confirmed.round < decided.round:
            return local  # a crash has erased the later entry from this node's ledger
    elif decided is not None and decided.cluster_id in (durable.runs, durable.intent):
        return local
    elif decided is not None and view.mandate is None and stronger(view, confirmed, has_begun=True) == decided:
        return local  # the cluster that was continued is not the one that is kept
    durable = replace(durable, ballots=replace(durable.ballots, decided=confirmed))
    return replace(local, durable=durable, joined=None, join_token=None)


def leaving_if_revoked(local: LocalState, view: View) -> LocalState:
    """If this node is revoked, return a state that makes it leave at once and remove Kubernetes and its keys."""
    return replace(local, durable=replace(local.durable, leaving=Leaving.AT_ONCE)) if view.me in view.revoked else local


def operators(view: View) -> frozenset[PeerId]:
    """Return the peers that may receive the kubeconfig, apart from the masters.

    If the network has an operator key, a signed order must name them. Otherwise they are the bridges, and the nodes
    that ask for it: their token would let them start a bridge.
    """
    if view.mandate is not None:
        return view.mandate.operators
    return frozenset(
        peer
        for peer, node in view.nodes.items()
        if node.kind == "operator" or (node.wants_kubeconfig and peer in view.alive)
    )


def may_set(view: View, masters: set[PeerId], setter: PeerId, peer: PeerId, role: Role) -> bool:
    """Return True if the node `setter` is authorized to set this role for `peer`."""
    node = view.nodes.get(setter)
    is_worker = node is not None and node.kind == "node" and setter not in masters
    return not is_worker or not (role.is_master or peer in masters)


def _is_authorized(view: View, masters: set[PeerId], peer: PeerId, role: Role) -> bool:
    setter = view.setters.get(peer)
    return setter is None or may_set(view, masters, setter, peer, role)


def is_served(view: View, decision: Decision | None) -> bool:
    """Return True if a master is alive and ready. Until the election result is known, self-reported masters count."""
    masters = roles.masters(view, decision) if decision else view.reports.keys()
    reports = (view.reports[peer] for peer in masters & view.alive if peer in view.reports)
    return any(each.engine == EngineState.READY and each.role.startswith(Role.MASTER) for each in reports)


def generation_to_support(view: View, decision: Decision | None, unserved: float | None, outage: float) -> int:
    """Return the cluster generation number to vote for. A node votes to replace its cluster only after an outage.

    `unserved` is the seconds without a ready master. Without a decision there is nothing to lose, so the wait is only
    SETTLE, the time that a new node needs to learn of an existing cluster.
    """
    wait = outage if decision else SETTLE
    is_lost = unserved is not None and unserved >= wait
    return max(view.generation, view.supported, view.asked if is_lost else 0)


def generation_vote(view: View, decision: Decision | None, number: int, past: Sequence[str] = ()) -> list[Any]:
    """Return the ledger value that supports a generation. It names the replaced clusters, so that no other follows.

    A node that does not know its cluster asks to replace those that it sees.
    """
    current = [decision.cluster_id] if decision else sorted(claim.cluster_id for claim in view.claims.values())
    replaced = dict.fromkeys((*past, *current) if number > view.generation else past)
    return [number.to_bytes(GENERATION_BYTES), {"replaces": list(replaced)[:MAX_CLUSTERS]}]
