"""Routing in the tunnel, on virtual time: which peer gets a packet, and which source addresses a peer may use."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import Any

import pytest
from kairos_net_vpn.peers import table
from kairos_net_vpn.records.drops import VpnDrop

from kairos_core import Prefix


def prefixes(*texts: str) -> tuple[Prefix, ...]:
    return tuple(map(ip_network, texts))


@pytest.fixture
def send(packet: Any, packet6: Any) -> Any:
    """Return a function that sends a packet from a node, and waits for its delivery."""

    def send(node: Any, source: str, destination: str) -> bytes:
        made: bytes = (packet6 if ":" in source else packet)(source, destination)
        node.send(made)
        node.wire.run(0.1)
        return made

    return send


def test_ipv6_is_carried_between_the_addresses_of_two_nodes(pair: Any, send: Any) -> None:
    alice, bob = pair
    sent = send(alice, alice.ipv6, bob.ipv6)
    assert bob.arrived == [sent]
    sent = send(bob, bob.ipv6, alice.ipv6)
    assert alice.arrived == [sent]


@pytest.mark.parametrize(("source", "destination"), [("10.1.0.77", "10.1.0.2"), ("fd00::77", "fd00::2")])
def test_a_forged_source_is_dropped_over_ipv4_and_ipv6(pair: Any, send: Any, source: str, destination: str) -> None:
    alice, bob = pair
    send(alice, source, destination)
    assert not bob.arrived
    assert bob.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 1}


def test_an_ipv6_packet_for_another_node_is_dropped(pair: Any, packet6: Any) -> None:
    alice, bob = pair
    bob.receive(alice.knows(bob).current.seal(packet6(alice.ipv6, "fd00::99")), alice.endpoint)
    assert bob.tunnel.drops == {VpnDrop.NOT_OURS: 1}


def test_a_host_in_a_subnet_behind_a_node_is_reachable(pair: Any, send: Any) -> None:
    alice, bob = pair
    bob.forwards = ("192.168.5.0/24", "2001:db8:5::/48")
    bob.restart()
    bob.meet(alice)
    alice.meet(bob, routes=prefixes(*bob.forwards))
    bob.wire.run(2)
    for near, far in ((alice.address, "192.168.5.7"), (alice.ipv6, "2001:db8:5::7")):
        assert send(alice, near, far) in bob.arrived
        assert send(bob, far, near) in alice.arrived
    assert not alice.tunnel.drops


def test_packets_from_a_subnet_are_dropped_unless_its_route_is_accepted(pair: Any, send: Any) -> None:
    alice, bob = pair
    send(bob, "192.168.5.7", alice.address)
    assert alice.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 1}
    send(alice, alice.address, "192.168.5.7")
    assert alice.tunnel.drops[VpnDrop.NO_ROUTE] == 1


def test_a_node_forwards_only_to_subnets_that_it_advertises(pair: Any, send: Any) -> None:
    alice, bob = pair
    alice.meet(bob, routes=prefixes("192.168.5.0/24"))
    send(alice, alice.address, "192.168.5.7")
    assert not bob.arrived
    assert bob.tunnel.drops == {VpnDrop.NOT_OURS: 1}


def next_hop(node: Any, address: str) -> Any:
    """Return the peer to which a node sends packets for an address."""
    return node.tunnel.table.find_route(b"\x45" + bytes(15) + ip_address(address).packed)


def test_the_most_specific_available_route_is_used(wire: Any) -> None:
    alice, bob, carol = (wire.add() for _ in range(3))
    alice.meet(bob, routes=prefixes("192.168.0.0/16"))
    alice.meet(carol, routes=prefixes("192.168.5.0/24"))
    assert next_hop(alice, "192.168.5.7") is alice.knows(carol).peer
    assert next_hop(alice, "192.168.6.7") is alice.knows(bob).peer
    assert next_hop(alice, "192.169.0.1") is None
    alice.tunnel.forget_peer(carol.local.public)
    assert next_hop(alice, "192.168.5.7") is alice.knows(bob).peer


def test_a_route_moves_between_two_peers_regardless_of_update_order(wire: Any) -> None:
    alice, bob, carol = (wire.add() for _ in range(3))
    route = prefixes("192.168.5.0/24")
    alice.meet(bob, routes=route)
    alice.meet(carol, routes=route)
    alice.meet(bob)
    assert next_hop(alice, "192.168.5.7") is alice.knows(carol).peer
    alice.meet(carol)
    alice.meet(bob, routes=route)
    assert next_hop(alice, "192.168.5.7") is alice.knows(bob).peer


def test_a_standby_router_can_send_subnet_traffic_but_receives_none(pair: Any, send: Any) -> None:
    alice, bob = pair
    alice.meet(bob, standby=prefixes("192.168.5.0/24"))
    assert send(bob, "192.168.5.7", alice.address) in alice.arrived
    send(alice, alice.address, "192.168.5.7")
    assert alice.tunnel.drops == {VpnDrop.NO_ROUTE: 1}


def test_an_exit_node_cannot_spoof_the_address_of_another_node(pair: Any, send: Any) -> None:
    alice, bob = pair
    alice.meet(bob, routes=prefixes("0.0.0.0/0", "::/0"))
    assert send(bob, "198.51.100.1", alice.address) in alice.arrived
    for source, destination in (("10.1.0.9", alice.address), ("fd00::9", alice.ipv6), ("127.0.0.1", alice.address)):
        send(bob, source, destination)
    assert alice.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 3}


def test_pods_communicate_through_the_tunnel_and_their_flow_is_cached(pair: Any, send: Any) -> None:
    alice, bob = pair
    for node, own, others in ((alice, "10.42.0.0/24", "10.42.1.0/24"), (bob, "10.42.1.0/24", "10.42.0.0/24")):
        node.tunnel.table.set_own_pods(prefixes(own))
        node.meet(bob if node is alice else alice, pods=prefixes(others))
    for _ in range(2):
        assert send(alice, "10.42.0.5", "10.42.1.7") in bob.arrived
        assert send(bob, "10.42.1.7", "10.42.0.5") in alice.arrived
    assert len(alice.tunnel.flows.hosts) == 1, "the route to a pod is looked up once"
    send(alice, "10.42.2.5", "10.42.1.7")
    assert bob.tunnel.drops == {VpnDrop.SOURCE_MISMATCH: 1}
    bob.tunnel.table.set_own_pods(())
    send(alice, "10.42.0.5", "10.42.1.7")
    assert bob.tunnel.drops[VpnDrop.NOT_OURS] == 1


def test_the_host_flow_cache_stays_bounded_during_a_scan_of_pod_addresses(
    pair: Any, packet: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table, "MAX_HOST_FLOWS", 50)
    alice, bob = pair
    alice.meet(bob, pods=prefixes("10.42.1.0/24"))
    for number in range(256):
        alice.send(packet("10.1.0.1", f"10.42.1.{number}"))
    assert 0 < len(alice.tunnel.flows.hosts) <= 50
