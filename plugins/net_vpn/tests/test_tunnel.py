"""The tunnel on virtual time: establishing and maintaining sessions."""

from __future__ import annotations

from typing import Any

import pytest
from kairos_net_vpn.peers.table import MAX_PREVIOUS
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.wireguard import spec
from kairos_net_vpn.wireguard.spec import Timing

# -- establishing sessions


def test_peers_marked_always_connected_handshake_before_any_packet_is_sent(wire: Any, pair: Any) -> None:
    alice, bob = pair
    assert alice.say(bob) is not None
    assert bob.say(alice, b"answer") is not None
    wire.run(0.1)
    assert [packet[20:] for packet in bob.arrived] == [b"payload"]
    assert [packet[20:] for packet in alice.arrived] == [b"answer"]
    assert not alice.tunnel.drops
    assert not bob.tunnel.drops


def test_two_nodes_need_only_one_handshake_to_connect(wire: Any, pair: Any) -> None:
    assert (wire.count(spec.INITIATION), wire.count(spec.RESPONSE)) == (1, 1)


def test_nodes_connect_even_if_one_sides_handshake_initiations_are_lost(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    lower = min(alice, bob, key=lambda node: node.local.public)
    wire.lose = lambda sender, datagram: sender is lower and datagram[0] == spec.INITIATION
    alice.meet(bob)
    bob.meet(alice)
    wire.run(2)
    assert alice.say(bob) is not None
    assert bob.say(alice) is not None


def test_a_peer_connects_within_two_seconds_after_it_discovers_this_node(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob)
    wire.run(5)
    bob.meet(alice)
    wire.run(2)
    assert bob.say(alice) is not None
    assert bob.tunnel.drops[VpnDrop.UNKNOWN_PEER] >= 1


def test_only_the_latest_packet_is_queued_during_a_handshake(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob, is_eager=False)
    bob.meet(alice, is_eager=False)
    assert alice.say(bob, b"first") is None
    assert alice.say(bob, b"second") is None
    wire.run(0.1)
    assert [packet[20:] for packet in bob.arrived] == [b"second"]
    assert alice.tunnel.drops == {VpnDrop.NO_SESSION: 1}


def test_two_nodes_that_initiate_simultaneously_get_a_working_session(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    for one, other in ((alice, bob), (bob, alice)):
        one.meet(other, is_eager=False)
    alice.say(bob, b"a")
    bob.say(alice, b"b")
    wire.run(0.1)
    for _ in range(3):
        assert alice.say(bob, b"a") is not None
        assert bob.say(alice, b"b") is not None
        wire.run(0.1)
    assert len(alice.arrived) == len(bob.arrived) == 4
    assert VpnDrop.UNKNOWN_INDEX not in alice.tunnel.drops + bob.tunnel.drops


def test_a_mesh_connects_despite_packet_loss(wire: Any) -> None:
    nodes = [wire.add() for _ in range(5)]
    wire.lose = lambda sender, datagram: wire.random.random() < 0.3
    for one in nodes:
        for other in nodes:
            if one is not other:
                one.meet(other)
    wire.run(20)
    wire.lose = lambda sender, datagram: False
    pairs = [(one, other) for one in nodes for other in nodes if one is not other]
    for one, other in pairs:
        one.say(other)
    wire.run(20)
    assert sum(len(node.arrived) for node in nodes) == len(pairs)


def test_unanswered_handshakes_are_retried_with_backoff_and_then_stop(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob, is_eager=False)
    alice.say(bob)
    wire.run(1000)
    assert 10 <= wire.count(spec.INITIATION) <= 25
    assert alice.tunnel.drops[VpnDrop.NO_SESSION] == 1
    assert not alice.tunnel.table.pending


def test_handshakes_to_an_always_connected_peer_are_retried_at_a_low_rate(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob)
    wire.run(1000)
    before = wire.count(spec.INITIATION)
    wire.run(300)
    assert 8 <= wire.count(spec.INITIATION) - before <= 10


# -- maintaining sessions


def converse(wire: Any, pair: Any, times: int, pause: float) -> None:
    """Exchange a request and a reply `times` times, waiting `pause` seconds after each."""
    alice, bob = pair
    for _ in range(times):
        alice.say(bob)
        wire.run(pause)
        bob.say(alice)
        wire.run(pause)


def test_renewing_an_active_session_loses_no_packets(wire: Any, pair: Any) -> None:
    alice, bob = pair
    converse(wire, pair, 600, 0.5)
    assert len(bob.arrived) == len(alice.arrived) == 600
    assert 5 <= wire.count(spec.INITIATION) <= 7  # 600 s: once in 120 s
    assert not alice.tunnel.drops + bob.tunnel.drops


@pytest.mark.parametrize("delay", [0.01, 0.15, 0.7, 2.0])
def test_renewals_lose_no_packets_after_both_nodes_have_initiated(wire, delay):
    alice, bob = wire.add(), wire.add()
    wire.delay = delay
    for one, other in ((alice, bob), (bob, alice)):
        one.meet(other, is_eager=False)
        one.say(other)
    wire.run(30.0)
    before = len(alice.arrived), len(bob.arrived)
    converse(wire, (alice, bob), 4000, 0.05)
    wire.run(delay)
    assert (len(alice.arrived) - before[0], len(bob.arrived) - before[1]) == (4000, 4000)


def test_a_renewal_erases_the_keys_of_expired_sessions(wire, pair):
    converse(wire, pair, 600, 0.5)
    assert [len(node.tunnel.table.sessions) for node in pair] == [2, 2]


def test_a_peer_that_keeps_restarting_has_a_bounded_number_of_sessions(wire, pair):
    alice, bob = pair
    for _ in range(10):
        bob.restart()
        bob.meet(alice)
        wire.run(2.0)
    assert len(alice.tunnel.table.sessions) == 1 + MAX_PREVIOUS


def test_a_session_is_renewed_even_if_its_initiator_only_receives_data(wire: Any, pair: Any) -> None:
    alice, bob = pair
    initiator, other = (alice, bob) if alice.knows(bob).current.is_initiator else (bob, alice)
    for _ in range(400):
        assert other.say(initiator) is not None  # never without a session, so never delayed
        wire.run(1)
    assert len(initiator.arrived) == 400


def test_two_idle_nodes_send_nothing_and_erase_their_session_keys(wire: Any, pair: Any) -> None:
    alice, bob = pair
    before = len(wire.sent)
    wire.run(1000)
    assert len(wire.sent) == before
    assert not alice.tunnel.table.sessions
    assert not bob.tunnel.table.sessions
    alice.say(bob)
    wire.run(0.1)
    assert len(bob.arrived) == 1


def test_an_idle_receiver_sends_one_keepalive_after_ten_seconds(wire: Any, pair: Any) -> None:
    alice, bob = pair
    alice.say(bob)
    before = len(wire.sent)
    wire.run(9.9)
    assert len(wire.sent) == before
    wire.run(60)
    (keepalive,) = wire.sent[before:]
    assert keepalive[0] == bob.number
    assert len(keepalive[1]) == spec.TRANSPORT_OVERHEAD


def test_a_reply_makes_the_keepalive_unnecessary(wire: Any, pair: Any) -> None:
    alice, bob = pair
    alice.say(bob)
    wire.run(1)
    bob.say(alice)
    before = len(wire.sent)
    wire.run(60)
    (keepalive,) = wire.sent[before:]
    assert keepalive[0] == alice.number  # only the reply is unanswered


def test_a_restarted_peer_reconnects_within_two_seconds(wire: Any, pair: Any) -> None:
    for restarted, other in (pair, pair[::-1]):
        restarted.restart()
        restarted.meet(other)
        wire.run(2)
        other.arrived.clear()
        other_said = other.say(restarted)
        assert other_said is not None
        assert restarted.say(other) is not None
        wire.run(0.1)
        assert len(other.arrived) == 1


def test_unanswered_data_starts_a_new_handshake_after_fifteen_seconds(wire: Any, pair: Any) -> None:
    alice, bob = pair
    bob.tunnel.forget_peer(alice.local.public)  # bob lost the session and does not reply
    alice.say(bob)
    before = wire.count(spec.INITIATION)
    wire.run(14.9)
    assert wire.count(spec.INITIATION) == before
    wire.run(0.5)
    assert wire.count(spec.INITIATION) > before
    assert bob.tunnel.drops[VpnDrop.UNKNOWN_INDEX] >= 1


def test_the_handshake_timeout_counts_from_the_first_unanswered_packet(wire: Any, pair: Any) -> None:
    alice, bob = pair
    converse(wire, pair, 60, 0.1)
    bob.tunnel.forget_peer(alice.local.public)
    before = wire.count(spec.INITIATION)
    for _ in range(149):
        alice.say(bob)
        wire.run(0.1)
    assert wire.count(spec.INITIATION) == before
    wire.run(0.5)
    assert wire.count(spec.INITIATION) > before


def test_only_one_keepalive_is_sent_after_two_way_traffic_ends(wire: Any, pair: Any) -> None:
    alice, _ = pair
    converse(wire, pair, 60, 0.1)
    before = len(wire.sent)
    wire.run(9.7)
    assert len(wire.sent) == before
    wire.run(60)
    (keepalive,) = wire.sent[before:]
    assert keepalive[0] == alice.number


def test_an_expired_session_neither_sends_nor_receives_packets(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice)
    wire.run(1.5)
    wire.lose = lambda sender, datagram: datagram[0] != spec.TRANSPORT
    wire.run(178)
    late = alice.say(bob)
    assert late is not None
    wire.run(10)
    assert alice.say(bob) is None
    bob.receive(alice.knows(bob).current.seal(b""), alice.endpoint)
    assert bob.tunnel.drops[VpnDrop.EXPIRED] == 1


def test_a_session_is_not_used_after_its_message_limit(wire: Any, pair: Any) -> None:
    alice, bob = pair
    alice.knows(bob).current.sent = spec.REKEY_AFTER_MESSAGES
    before = wire.count(spec.INITIATION)
    assert alice.say(bob) is not None
    assert wire.count(spec.INITIATION) == before + 1
    alice.knows(bob).current.sent = spec.REJECT_AFTER_MESSAGES
    assert alice.say(bob) is None


def test_the_endpoint_of_a_roaming_peer_is_learned_from_its_packets(wire: Any, pair: Any) -> None:
    alice, bob = pair
    bob.endpoint = ("198.51.100.9", 9)
    bob.say(alice)
    wire.run(0.1)
    assert alice.knows(bob).endpoint == bob.endpoint
    alice.say(bob)
    wire.run(0.1)
    assert len(bob.arrived) == 1


def test_an_idle_roaming_peer_is_reached_at_its_newly_published_endpoint(wire: Any, pair: Any) -> None:
    alice, bob = pair
    bob.endpoint = ("198.51.100.9", 9)
    alice.meet(bob)
    wire.run(0.1)
    assert alice.knows(bob).endpoint == bob.endpoint


def test_a_new_endpoint_of_a_remote_peer_is_tried_at_once_even_after_a_long_outage(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    bob.meet(alice, is_eager=False)
    alice.meet(bob, at=("198.51.100.9", 9), keepalive=15.0)
    wire.run(200)
    alice.meet(bob, keepalive=15.0)
    wire.run(0.1)
    assert alice.knows(bob).current is not None


def test_an_idle_roaming_peer_announces_its_new_endpoint_with_keepalives(wire: Any, pair: Any) -> None:
    alice, bob = pair
    bob.endpoint = ("198.51.100.9", 9)
    lost = iter([True, True])
    wire.lose = lambda sender, datagram: next(lost, False)
    bob.tunnel.announce_move(wire.now)
    bob.flush()
    wire.run(0.1)
    assert alice.knows(bob).endpoint == bob.endpoint
    assert wire.count(spec.INITIATION) == 1, "the session is kept"


def test_an_address_change_is_not_announced_to_peers_without_a_session(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob, is_eager=False)
    alice.tunnel.announce_move(wire.now)
    alice.flush()
    assert wire.sent == []


def test_frequent_session_renewals_lose_no_packets(wire: Any) -> None:
    quick = Timing(rekey_after=2, reject_after=3, keepalive=0.2, rekey_timeout=0.1)
    alice, bob = wire.add(timing=quick), wire.add(timing=quick)
    alice.meet(bob)
    bob.meet(alice)
    wire.run(1.5)
    for _ in range(100):
        alice.say(bob)
        bob.say(alice)
        wire.run(0.1)
    assert len(alice.arrived) == len(bob.arrived) == 100
    assert wire.count(spec.INITIATION) >= 4


def test_a_handshake_succeeds_when_the_round_trip_exceeds_the_retry_interval(wire):
    alice, bob = wire.add(), wire.add()
    wire.delay = 4.0
    bob.meet(alice, is_eager=False)
    alice.meet(bob)
    wire.run(60.0)
    assert alice.knows(bob).current is not None
    assert bob.knows(alice).current is not None
