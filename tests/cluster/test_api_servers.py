"""Which API servers clients use, and which are lost."""

from __future__ import annotations

from dataclasses import replace

from kairos_app.kubeconfig.api_servers import api_addresses, balancer_port, needs_balancer, ranked_servers
from kairos_core import Address, PeerId
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.view import ApiServer, Report, View

A, B, C, WORKER = (PeerId(bytes([number]) * 32) for number in range(1, 5))
DECISION = Decision("kairos-1", C, "disk", (A, B), 2)
HOSTS = {A: "10.1.0.1", B: "10.1.0.2", C: "10.1.0.3", WORKER: "10.1.0.4"}
ELASTIC = "192.0.2.9"


def view(me: PeerId = WORKER, *dead: PeerId, elastic: str = "") -> View:
    return View(
        me,
        alive=frozenset(HOSTS) - set(dead),
        servers=tuple(
            ApiServer(peer, "kairos-1", elastic or host, node_ip=host if elastic else "")
            for peer, host in HOSTS.items()  # the worker claims to have one too
        ),
        reports={peer: Report(engine="ready") for peer in HOSTS},
    )


def order(state: View) -> list[PeerId]:
    return [server.peer for server in ranked_servers(state, DECISION)]


def at(peer: PeerId) -> Address:
    return Address(HOSTS[peer], 6443)


def test_the_load_balancer_port_of_a_cluster_never_changes() -> None:
    assert [balancer_port(name) for name in ("kairos-1", "kairos-2")] == [61162, 61573]


def test_a_master_prefers_its_own_api_server_and_other_nodes_prefer_the_first_master() -> None:
    assert (order(view(B)), order(view())) == ([B, C, A], [C, A, B])


def test_api_servers_are_sorted_with_ready_ones_first_and_dead_ones_last() -> None:
    state = view(WORKER, C)
    assert order(replace(state, reports={**state.reports, A: Report(engine="starting")})) == [B, A, C]


def test_an_ha_cluster_needs_a_load_balancer_once_its_first_master_is_up() -> None:
    assert needs_balancer(replace(view(), servers=view().servers[2:3]), DECISION)
    assert not needs_balancer(replace(view(), servers=()), DECISION)
    assert not needs_balancer(view(), Decision("kairos-1", C, "disk"))


def test_a_cluster_with_an_elastic_ip_needs_no_load_balancer() -> None:
    state = view(elastic=ELASTIC)
    assert not needs_balancer(replace(state, servers=state.servers[2:3]), DECISION)


def test_the_elastic_ip_is_never_listed_among_the_dead_api_servers() -> None:
    for elastic in ("", ELASTIC):
        addresses = api_addresses(view(WORKER, C, elastic=elastic), DECISION)
        assert (addresses.dead, addresses.remote) == ({at(C)}, (at(A), at(B)))


def test_a_disconnected_master_lists_no_remote_api_servers() -> None:
    assert api_addresses(view(A, B, C, WORKER), DECISION).remote == ()
