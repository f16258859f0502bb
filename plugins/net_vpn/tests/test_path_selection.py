"""Path selection on virtual time: relaying, failover, and the return to a direct path. Uses the real packet path."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from kairos_net_vpn.peers.path import PING_RATE, Via
from kairos_net_vpn.peers.path_selection import MAX_ROUNDS
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.control_frames import RelayFrame
from kairos_net_vpn.records.drops import VpnDrop

sys.path.insert(0, str(Path(__file__).parent))
meshes: Any = import_module("meshes")


@pytest.fixture
def mesh(wire: Any, packet: Any) -> Any:
    made: list[Any] = []

    def make(count: int = 3) -> Any:
        made.append(meshes.Mesh(wire, packet, count))
        return made[0]

    yield make
    for host in made[0].hosts:
        host.reader.close()
        host.writer.close()


def test_two_nodes_separated_by_a_firewall_communicate_through_a_third(mesh: Any) -> None:
    net = mesh()
    alice, bob, carol = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    via = Via(carol.node.local.public, bob.node.local.public)
    assert net.talks(alice, bob)
    assert net.talks(bob, alice)
    assert alice.way_to(bob) == via
    assert carol.heard() == 0  # the relay delivers none of the forwarded packets to itself


def test_the_direct_path_is_used_within_five_seconds_of_becoming_available(mesh: Any) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    assert net.talks(alice, bob)
    net.open()
    assert net.talks(alice, bob, 4)
    assert alice.way_to(bob) == bob.node.endpoint
    assert bob.way_to(alice) == alice.node.endpoint
    assert net.talks(bob, alice, 30)  # and stays
    assert alice.way_to(bob) == bob.node.endpoint


def test_a_newly_blocked_path_fails_over_to_a_relay_within_four_seconds(mesh: Any) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.meet()
    assert net.talks(alice, bob)
    net.part(alice, bob)
    assert net.talks(alice, bob, 3)
    assert type(alice.way_to(bob)) is Via


@pytest.mark.parametrize("wall", [(1, 2), (2, 1)])
def test_a_path_blocked_in_one_direction_fails_over_to_a_relay(mesh: Any, wall: tuple[int, int]) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.meet()
    assert net.talks(alice, bob)
    net.walls = {wall}
    assert net.talks(alice, bob, 6)
    assert net.talks(bob, alice, 6)
    assert net.talks(alice, bob, 6)


def test_a_relay_that_dies_is_replaced_within_four_seconds(mesh: Any) -> None:
    net = mesh(4)
    alice, bob, carol, dave = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    assert net.talks(alice, bob)
    relay = alice.way_to(bob).relay
    (first,) = (host for host in (carol, dave) if host.node.local.public == relay)
    net.dead.add(first.node.number)
    assert net.talks(alice, bob, 3)
    assert alice.way_to(bob).relay != relay


def test_pings_to_a_dead_peer_stop_until_there_is_data_to_send(mesh: Any) -> None:
    net = mesh(2)
    alice, bob = net.hosts
    net.meet()
    assert net.talks(alice, bob)
    assert net.talks(bob, alice)
    alice.say(bob, net._packet(alice.node.address, bob.node.address))
    bob.say(alice, net._packet(bob.node.address, alice.node.address))
    net.wire.run(0.1)
    net.dead.add(bob.node.number)
    path = alice.node.knows(bob.node).peer.path

    def asked_in(seconds: float) -> int:
        """Return how many PINGs alice sends to bob in this time, excluding path MTU probes."""
        began = net.wire.now
        net.wire.run(seconds)
        return sum(asked.at > began and not asked.size for asked in path.pings.values())

    alice.say(bob, net._packet(alice.node.address, bob.node.address))
    assert asked_in(1.4) == 0
    assert asked_in(8.6) == MAX_ROUNDS  # after one and a half seconds, and then twice a second
    assert asked_in(20) == 0
    alice.say(bob, net._packet(alice.node.address, bob.node.address))
    assert asked_in(1.4) == 0
    assert asked_in(10) == 1
    net.dead.clear()
    assert net.talks(alice, bob, 3)
    assert path.rounds == 0


def test_a_session_is_renewed_through_the_relay(mesh: Any) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    assert net.talks(alice, bob)
    before = alice.node.knows(bob.node).current
    assert net.talks(alice, bob, 200)
    assert alice.node.knows(bob.node).current is not before


@pytest.mark.parametrize("mtu", [1280, 1400, 1500, 9000])
def test_the_datagram_size_follows_the_path_mtu(mesh: Any, mtu: int) -> None:
    net = mesh(2)
    net.wire.mtu = mtu - 20  # the endpoints count as IPv6, whose header is 20 bytes longer than what Port adds
    alice, bob = net.hosts
    net.meet()
    net.wire.run(2)
    assert net.talks(alice, bob, 6)
    peer = alice.node.knows(bob.node).peer
    assert peer.path.mtu.found == mtu
    assert peer.datagram_size == (mtu - 48) // 8 * 8


def test_a_packet_queued_during_the_handshake_triggers_path_mtu_discovery(mesh: Any) -> None:
    net = mesh(2)
    alice, bob = net.hosts
    net.part(alice, bob)
    net.meet()
    alice.say(bob, net._packet(alice.node.address, bob.node.address))
    net.open()
    while not bob.heard():
        net.wire.run(0.1)
    bob.say(
        alice, net._packet(bob.node.address, alice.node.address)
    )  # without a reply, a path check would start the search
    net.wire.run(3)
    assert alice.node.knows(bob.node).peer.path.mtu.found is not None


def searched_pair(mesh: Any) -> Any:
    """Return two nodes that have found the MTU of their path, 1500, long enough ago for another search."""
    net = mesh(2)
    net.wire.mtu = 1480
    alice, bob = net.hosts
    net.meet()
    net.wire.run(2)
    assert net.talks(alice, bob, 3)
    assert net.talks(bob, alice, 3)
    net.wire.run(20)
    assert alice.node.knows(bob.node).peer.path.mtu.found == 1500
    return net


def test_an_unanswered_small_packet_starts_no_mtu_search(mesh: Any, packet: Any) -> None:
    net = searched_pair(mesh)
    alice, bob = net.hosts
    alice.say(bob, packet(alice.node.address, bob.node.address, bytes(1300)))
    net.wire.run(0.1)
    before = len(net.wire.sent)
    for _ in range(5):
        bob.say(alice, packet(bob.node.address, alice.node.address))
        net.wire.run(0.1)
        alice.say(bob, packet(alice.node.address, bob.node.address))  # like the ACK that ends a TCP exchange
        net.wire.run(11)
    assert max(len(datagram) for _, datagram, _ in net.wire.sent[before:]) < 200


def test_a_rare_exchange_costs_one_keepalive(mesh: Any, packet: Any) -> None:
    net = searched_pair(mesh)
    alice, bob = net.hosts
    before = len(net.wire.sent)
    for _ in range(5):
        for sender, receiver in ((alice, bob), (bob, alice), (alice, bob)):
            sender.say(receiver, packet(sender.node.address, receiver.node.address))
            net.wire.run(0.1)
        net.wire.run(10)
    assert len(net.wire.sent) - before == 5 * (3 + 1)


def test_an_unanswered_large_packet_finds_a_smaller_mtu(mesh: Any, packet: Any) -> None:
    net = searched_pair(mesh)
    alice, bob = net.hosts
    net.wire.mtu = 1280
    net.wire.lose = lambda sender, datagram: len(datagram) + 28 > net.wire.mtu
    alice.say(bob, packet(alice.node.address, bob.node.address, bytes(1300)))
    net.wire.run(8)
    assert 1290 <= alice.node.knows(bob.node).peer.path.mtu.found <= 1300


def test_two_idle_nodes_send_each_other_no_path_probes(mesh: Any) -> None:
    net = mesh(2)
    net.meet()
    net.wire.run(2)
    before = len(net.wire.sent)
    net.wire.run(60)
    assert len(net.wire.sent) == before


def test_relayed_nodes_probe_the_direct_path_less_often_when_idle(mesh: Any) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    net.talks(alice, bob)
    net.wire.run(70)
    before = len(net.wire.sent)
    net.wire.run(30)
    assert len(net.wire.sent) - before <= 2 * 2 * 2  # each side probes twice, without success
    net.open()
    net.wire.run(16)
    assert alice.way_to(bob) == bob.node.endpoint


def test_only_large_data_keeps_the_frequent_probes_of_a_long_relayed_path(mesh: Any, packet: Any) -> None:
    net = mesh()
    alice, bob, _ = net.hosts
    net.part(alice, bob)
    net.meet()
    net.wire.run(3)
    for _ in range(70):
        alice.say(bob, packet(alice.node.address, bob.node.address))
        net.wire.run(10)
    path = alice.node.knows(bob.node).peer.path
    assert type(alice.way_to(bob)) is Via

    def longest_pause(payload: bytes) -> float:
        pauses = []
        for _ in range(40):
            alice.say(bob, packet(alice.node.address, bob.node.address, payload))
            net.wire.run(1)
            pauses.append(path.probe_at - net.wire.now)
        return float(max(pauses[20:]))

    assert longest_pause(b"small") > 10
    assert longest_pause(bytes(1300)) <= 2
    net.open()
    net.wire.run(3)
    assert alice.way_to(bob) == bob.node.endpoint


def test_a_node_learns_its_external_endpoint_from_its_peers(mesh: Any) -> None:
    net = mesh()
    alice, bob, carol = net.hosts
    net.meet()
    net.wire.run(3)
    assert net.talks(alice, bob, 3)
    assert net.talks(alice, carol, 3)
    assert alice.node.tunnel.paths.reflexive_endpoints() == ("192.0.2.1:7000",)


def test_an_external_endpoint_that_only_one_of_several_peers_reports_is_ignored(mesh: Any) -> None:
    paths = mesh(1).hosts[0].node.tunnel.paths
    paths.reflexive = {b"liar": "198.51.100.9:53"}
    assert paths.reflexive_endpoints() == ("198.51.100.9:53",)  # the only report
    paths.reflexive |= {b"a": "203.0.113.5:1", b"b": "203.0.113.5:1", b"c": ""}
    assert paths.reflexive_endpoints() == ("203.0.113.5:1",)
    paths.forget(b"a")
    assert paths.reflexive_endpoints() == ()


# -- hostile


def met(mesh: Any, count: int = 3) -> Any:
    net = mesh(count)
    net.meet()
    net.wire.run(3)
    return net


def send_control_frame(net: Any, one: Any, other: Any, plain: bytes) -> None:
    """Have one node send the other a control frame directly."""
    session = one.node.knows(other.node).current
    for datagram in session.sealer.seal_control_frame(plain, 1400):
        net.wire.carry(one.node, bytes(datagram), other.node.endpoint)
    net.wire.run(0.1)


def test_a_relay_refuses_to_forward_to_an_invalid_destination(mesh: Any) -> None:
    net = met(mesh)
    alice, _, carol = net.hosts
    for key in (bytes(32), alice.node.local.public, carol.node.local.public):
        send_control_frame(
            net, alice, carol, control_frames.encode_relay_frame(control_frames.RELAY, RelayFrame(key, 100, bytes(100)))
        )
    assert carol.drops(VpnDrop.RELAY_REFUSED) == 3


def test_a_relay_refuses_to_forward_to_a_standard_wireguard_peer(mesh: Any) -> None:
    net = met(mesh)
    alice, bob, carol = net.hosts
    carol.node.meet(bob.node, records=False)
    send_control_frame(
        net,
        alice,
        carol,
        control_frames.encode_relay_frame(control_frames.RELAY, RelayFrame(bob.node.local.public, 100, bytes(100))),
    )
    assert carol.drops(VpnDrop.RELAY_REFUSED) == 1


def test_a_relayed_datagram_is_not_relayed_again(mesh: Any) -> None:
    net = met(mesh)
    alice, bob, carol = net.hosts
    inner = alice.node.knows(bob.node).current.sealer.seal_control_frame(
        control_frames.encode_relay_frame(control_frames.RELAY, RelayFrame(carol.node.local.public, 100, bytes(100))),
        1400,
    )
    wire = b"".join(inner)
    send_control_frame(
        net,
        alice,
        carol,
        control_frames.encode_relay_frame(control_frames.RELAY, RelayFrame(bob.node.local.public, len(wire), wire)),
    )
    assert bob.drops(VpnDrop.RELAY_LOOP) == 1
    assert not carol.node.tunnel.drops  # it was not forwarded


def test_a_relay_cannot_forge_the_sender_of_a_datagram(mesh: Any) -> None:
    net = met(mesh, 4)
    alice, bob, carol, dave = net.hosts
    sealed = b"".join(
        alice.node.knows(bob.node).current.sealer.seal_control_frame(control_frames.encode_ping(bytes(8)), 1400)
    )
    send_control_frame(
        net,
        carol,
        bob,
        control_frames.encode_relay_frame(
            control_frames.RELAYED, RelayFrame(dave.node.local.public, len(sealed), sealed)
        ),
    )
    assert bob.drops(VpnDrop.RELAY_FORGED) == 1
    send_control_frame(
        net,
        carol,
        bob,
        control_frames.encode_relay_frame(
            control_frames.RELAYED, RelayFrame(carol.node.local.public, len(sealed), sealed)
        ),
    )
    send_control_frame(
        net,
        carol,
        bob,
        control_frames.encode_relay_frame(control_frames.RELAYED, RelayFrame(bytes(32), len(sealed), sealed)),
    )
    assert bob.drops(VpnDrop.RELAY_FORGED) == 3
    assert bob.way_to(alice) == alice.node.endpoint


def test_datagrams_that_a_relay_replays_or_modifies_are_dropped(mesh: Any, packet: Any) -> None:
    net = met(mesh)
    alice, bob, carol = net.hosts
    alice.say(bob, packet(alice.node.address, bob.node.address))
    record = next(datagram for number, datagram, _ in reversed(net.wire.sent) if number == 1)
    net.wire.run(1)
    altered = record[:-1] + bytes([record[-1] ^ 1])
    for wire in (record, altered):
        send_control_frame(
            net,
            carol,
            bob,
            control_frames.encode_relay_frame(
                control_frames.RELAYED, RelayFrame(alice.node.local.public, len(wire), wire)
            ),
        )
    assert bob.heard() == 1
    assert bob.drops(VpnDrop.REPLAYED) == 2  # an altered tag on a counter that was used


def test_replies_to_pings_are_rate_limited(mesh: Any) -> None:
    net = met(mesh, 2)
    alice, bob = net.hosts
    session = alice.node.knows(bob.node).current
    for number in range(int(PING_RATE) * 3):
        (datagram,) = session.sealer.seal_control_frame(control_frames.encode_ping(number.to_bytes(8)), 1400)
        bob.receive(bytes(datagram), alice.node.endpoint)
    assert bob.drops(VpnDrop.PROBE_FLOOD) >= 2 * PING_RATE - 1


def test_an_unsolicited_pong_is_dropped(mesh: Any) -> None:
    net = met(mesh, 2)
    alice, bob = net.hosts
    send_control_frame(net, alice, bob, control_frames.encode_pong(bytes(8), "192.0.2.1:1"))
    assert bob.drops(VpnDrop.UNASKED) == 1


@pytest.mark.parametrize(
    "plain", [b"", b"\0", b"\5" * 100, b"\1", b"\1" * 20, b"\2", b"\2" * 200, b"\3" * 34, b"\4" * 40]
)
def test_malformed_control_frames_are_counted(mesh: Any, plain: bytes) -> None:
    net = met(mesh, 2)
    alice, bob = net.hosts
    send_control_frame(net, alice, bob, plain)
    assert bob.drops(VpnDrop.MALFORMED) == 1


def test_a_relay_opens_its_tunnel_to_the_target_on_demand(mesh):
    net = mesh(3)
    sender, relay, target = net.hosts
    net.part(sender, target)
    for one, other, is_eager in ((sender, relay, True), (sender, target, False), (relay, target, False)):
        one.node.meet(other.node, records=True, is_eager=is_eager)
        other.node.meet(one.node, records=True, is_eager=is_eager)
    net.wire.run(2.0)
    assert relay.way_to(target) is None
    assert net.talks(sender, target, seconds=5.0)


def test_pings_to_a_silent_peer_back_off(mesh):
    net = mesh(4)
    net.meet()
    sender, silent = net.hosts[:2]
    assert net.talks(sender, silent)
    net.dead.add(silent.node.number)
    net.talks(sender, silent, seconds=20.0)
    assert sender.node.knows(silent.node).peer.path.rounds <= 10


def test_pinging_a_peer_through_a_relay_causes_no_pings_to_the_relay(mesh):
    net = mesh(3)
    net.meet()
    sender, relay, silent = net.hosts
    assert net.talks(sender, silent)
    net.dead |= {relay.node.number, silent.node.number}
    sender.node.knows(relay.node).peer.sent = 0
    for _ in range(5):
        net.talks(sender, silent, seconds=0.0)
    to_relay = sender.node.knows(relay.node).peer
    assert to_relay.sent > 0
    assert to_relay.path.rounds == 0
