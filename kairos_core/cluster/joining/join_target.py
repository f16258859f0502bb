"""Chooses the API server and the join token with which a node joins the cluster. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import ApiServer, View
from kairos_core.model import Address, EngineState, Join, PeerId, Role


def find_join(
    view: View, decision: Decision, local: LocalState, role: Role, *, uses_vpn: bool = False
) -> tuple[Join | None, str]:
    """Return the API server and join token for a node in this role, or None and a message on what is missing."""
    masters = roles.masters(view, decision) - {view.me}
    is_last = all((decision.cluster_id, peer) in view.departures for peer in masters)
    if is_last and role is Role.HA and local.durable.served == decision.cluster_id:
        masters = {view.me}  # all other masters leave or have left, and the datastore is on this disk
    masters -= roles.outdated_masters(view, decision)
    servers = [s for s in view.servers if s.cluster_id == decision.cluster_id and s.peer in masters]
    first = view.nodes.get(decision.init)
    name = first.name if first else "the first master"  # the ledger forgets its name after a day
    awaited = f"the first master, {name}," if first else name
    if decision.init not in masters:
        awaited = "a master"
    if not servers:
        return None, f"waiting until {awaited} is up"
    token = local.join_token.text if local.join_token else None
    token = (local.worker_token or token) if role is Role.WORKER else token
    if token is None:
        sealer = name if decision.init in masters else "a master"
        return None, f"waiting for the join token, which {sealer} has not sealed to this node yet"
    # Prefer the initialiser while it is usable, otherwise another master.
    usable = _usable(view, decision, masters)
    servers.sort(key=lambda s: (s.peer not in usable, s.peer != decision.init, s.peer))
    # Masters stay with the elastic IP: one at another site must not join, or its kube-vip could take that address away.
    if role is Role.WORKER and uses_vpn and servers[0].node_ip:
        in_vpn = [server.without_elastic_ip() for server in servers]
        return Join(_url(servers[0]), token, vpn_server=_kept_or_best(in_vpn, usable, local)), ""
    return Join(_kept_or_best(servers, usable, local), token), ""


def _kept_or_best(servers: Sequence[ApiServer], usable: set[PeerId], local: LocalState) -> str:
    """Return the URL that this process has joined through, or else that of the first server.

    k3s balances its own load once it has joined. So the choice is kept while a server known to k3s still has its
    address: k3s learns about moved servers from that one.
    """
    # If Kubernetes is not running yet, as after a role change, a lost server can be replaced. But a changed plan must
    # not start a Kubernetes that an administrator has stopped.
    is_up = local.engine.state in (EngineState.READY, EngineState.STOPPED) or local.joined in {
        _url(s) for s in servers if s.peer in usable
    }
    is_kept = local.joined is not None and is_up and not local.known.isdisjoint(map(_url, servers))
    return local.joined if local.joined and is_kept else _url(servers[0])


def _usable(view: View, decision: Decision, masters: set[PeerId]) -> set[PeerId]:
    """Return the live ones of some masters. If one is ready, omit those whose Kubernetes is stopped or has failed.

    A master that is only starting counts, because another choice may restart Kubernetes on this node.
    """
    alive = masters & view.alive
    if alive.isdisjoint(roles.ready_masters(view, decision)):
        return alive
    down = (EngineState.STOPPED, EngineState.FAILED)
    return {peer for peer in alive if peer not in view.reports or view.reports[peer].engine not in down}


def find_rejoin(view: View, decision: Decision, local: LocalState) -> str | None:
    """Return the API server that the first master uses to rejoin: another master's, preferably a live one, or None.

    The choice is kept while that master is up, so that the plan does not change. It is also kept while no other master
    answers, because the others may then remove this node.
    """
    masters = (roles.masters(view, decision) & view.alive) - {view.me} - roles.outdated_masters(view, decision)
    up = sorted(_url(s) for s in view.servers if s.cluster_id == decision.cluster_id and s.peer in masters)
    return local.joined if local.joined in up else next(iter(up), local.joined)


def live_servers(view: View, decision: Decision) -> tuple[Address, ...]:
    """Return the live masters' API servers, each at the master's own address. The first master comes first."""
    masters = roles.masters(view, decision) & (view.alive | {view.me})
    masters -= roles.outdated_masters(view, decision)
    servers = [s for s in view.servers if s.cluster_id == decision.cluster_id and s.peer in masters]
    servers.sort(key=lambda s: (s.peer != decision.init, s.peer))
    return tuple(dict.fromkeys(Address(s.node_ip or s.endpoint, s.port) for s in servers))


def _url(server: ApiServer) -> str:
    host = f"[{server.endpoint}]" if ":" in server.endpoint else server.endpoint
    return f"https://{host}:{server.port}"


def remembered(local: LocalState, server: str | None, view: View, decision: Decision) -> LocalState:
    """Return the local state, updated with the API server used for joining and the other known API servers."""
    if server is None:
        return replace(local, joined=None, known=frozenset())
    servers = [s for s in view.servers if s.cluster_id == decision.cluster_id]
    offered = frozenset(map(_url, servers))
    if server not in offered:  # this node uses the masters' own addresses
        offered |= {_url(s.without_elastic_ip()) for s in servers}
    known = local.known | offered if server == local.joined else offered | {server}
    return replace(local, joined=server, known=known)
