"""Ranks the Kubernetes API servers for clients, finds lost ones, and picks the local load balancer's port. No I/O."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import ApiServer, View
from kairos_core.model import Address, EngineState

BALANCER_PORTS = range(61000, 65536)
"""Above Linux's ephemeral ports (32768-60999) and Kubernetes' node ports; IANA assigns none of them to a service."""


def balancer_port(cluster_id: str) -> int:
    """Return the port of a cluster's load balancer. Saved kubeconfigs contain it, so the formula must never change."""
    digest = hashlib.sha256(f"api balancer {cluster_id}".encode()).digest()
    return BALANCER_PORTS[int.from_bytes(digest[:4]) % len(BALANCER_PORTS)]


def ranked_servers(view: View, decision: Decision) -> list[ApiServer]:
    """Return the masters' API servers, ready ones first. In a tie, this node comes first, then the first master.

    Those of dead masters come last, because an API server keeps running while its agent is stopped.
    """
    masters = roles.masters(view, decision)

    def rank(server: ApiServer) -> tuple[object, ...]:
        peer = server.peer
        return peer not in view.alive, not is_ready(view, server), peer != view.me, peer != decision.init, peer

    return sorted((s for s in view.servers if s.cluster_id == decision.cluster_id and s.peer in masters), key=rank)


def is_ready(view: View, server: ApiServer) -> bool:
    """Return whether the master of an API server is alive and reports that Kubernetes is ready."""
    report = view.reports.get(server.peer)
    return server.peer in view.alive and report is not None and report.engine == EngineState.READY


def needs_balancer(view: View, decision: Decision) -> bool:
    """Return True if the API needs a local load balancer: the cluster has or wants HA masters, but no elastic IP."""
    servers = ranked_servers(view, decision) if decision.masters else []
    return bool(servers) and not any(server.node_ip for server in servers)


@dataclass(frozen=True, slots=True)
class ApiAddresses:
    """The API server addresses of the live masters and of the dead masters.

    `remote` has one address for each live master on another machine.
    """

    live: frozenset[Address] = frozenset()
    dead: frozenset[Address] = frozenset()
    remote: tuple[Address, ...] = ()


def api_addresses(view: View, decision: Decision) -> ApiAddresses:
    """Group the addresses of all API servers by whether their master is alive or dead.

    An elastic IP is live while any master is. A master's own address behind it is listed too, since k3s connects to
    that one directly.
    """
    servers = ranked_servers(view, decision)
    alive = [server for server in servers if server.peer in view.alive]
    live = frozenset(address for server in alive for address in _addresses(server))
    dead = frozenset(address for server in servers for address in _addresses(server)) - live
    remote = tuple(address for server in alive if server.peer != view.me for address in _addresses(server)[-1:])
    return ApiAddresses(live, dead, remote)


def _addresses(server: ApiServer) -> list[Address]:
    return [Address(host, server.port) for host in (server.endpoint, server.node_ip) if host]
