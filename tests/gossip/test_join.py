from random import Random

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.seal import DatagramSeal
from kairos_core.crypto.token import new_token
from kairos_core.gossip.join_catchup import BATCH_DELAY, CATCHUP_TIME, MAX_ANNOUNCED, MAX_NEW_PEERS, JoinCatchup
from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.state_machine import Gossip
from kairos_core.gossip.wire import Have, Ping, Push, Who, decode_datagram, encode_datagram, tag_of
from kairos_core.ledger.entry import sign_entry
from kairos_core.ledger.ledger import Ledger, draft
from kairos_core.model import Address

UNIX = 1_800_000_000.0
KEYRING = Keyring(new_token(Random(1).choice))
HERE, THERE = Address("10.0.0.1", 7373), Address("10.0.0.2", 7373)


class Machine(Gossip):
    """A gossip state machine that has published its `peers` entry."""

    def __init__(self, who: Identity, address: Address) -> None:
        super().__init__(who, KEYRING, Ledger(KEYRING.network), Random(who.peer_id.public_key))
        self.address = address
        self.write(draft(who.peer_id, "peers", str(who.peer_id), {"addresses": [str(address)]}), 0.0, UNIX)
        list(self.datagrams_to_send())

    def knows(self, other: Gossip) -> bool:
        return other.identity.peer_id in {member.peer for member in self.membership.alive()}


def exchange(one: Machine, other: Machine, now: float = 1.0) -> list[str]:
    """Deliver datagrams between two machines until neither has any; return their types."""
    seal, said = DatagramSeal(), []
    seal.use(KEYRING.accepted(UNIX))
    while waiting := [(machine, data) for machine in (one, other) for data, _ in machine.datagrams_to_send()]:
        for sender, data in waiting:
            said.append(type(decode_datagram(seal.open(data))[1]).__name__)
            receiver = other if sender is one else one
            receiver.receive_datagram(data, sender.address, now, UNIX)
        for machine in (one, other):
            machine.handle_timer(now, UNIX)
    return said


@pytest.fixture
def pair(alice: Identity, bob: Identity) -> tuple[Machine, Machine]:
    return Machine(alice, HERE), Machine(bob, THERE)


def said_by(machine: Gossip, message: object, sender: Identity, source: Address = THERE) -> None:
    seal = DatagramSeal()
    seal.use(KEYRING.accepted(UNIX))
    data = seal.seal(encode_datagram(tag_of(sender.peer_id, KEYRING.network), message), Random().randbytes(12))  # type: ignore[arg-type]
    machine.receive_datagram(data, source, 1.0, UNIX)


def test_two_nodes_discover_each_other_after_one_sends_a_hello(pair: tuple[Machine, Machine]) -> None:
    one, other = pair
    one.hail(THERE, UNIX)
    said = exchange(one, other)
    assert said[:4] == ["Push", "Ping", "Who", "Push"]
    assert one.knows(other)
    assert other.knows(one)
    assert one.ledger.digest == other.ledger.digest
    assert not one.drops
    assert not other.drops


def test_a_node_asks_an_unknown_sender_of_a_ping_to_identify_itself(pair: tuple[Machine, Machine]) -> None:
    one, other = pair
    one.take_entries([entry.raw for entry in other.ledger.read(UNIX)], 1.0, UNIX, sender=other.identity.peer_id)
    list(one.datagrams_to_send())
    one.handle_timer(1.0, UNIX)
    assert exchange(one, other)[:3] == ["Ping", "Who", "Push"]
    assert one.knows(other)
    assert other.knows(one)


def test_a_new_peer_is_contacted_first_at_its_source_address(pair: tuple[Machine, Machine], bob: Identity) -> None:
    one, other = pair
    elsewhere = Address("192.0.2.7", 40_000)
    other.hail(HERE, UNIX)
    for data, _ in other.datagrams_to_send():
        one.receive_datagram(data, elsewhere, 1.0, UNIX)
    assert one.membership.members[bob.peer_id].candidates == [elsewhere, THERE]


def test_two_nodes_behind_nat_connect_through_their_observed_source_addresses(alice: Identity, bob: Identity) -> None:
    inside = Address("192.168.1.2", 7373)  # the address that both publish, each behind a NAT
    one, other = Machine(alice, inside), Machine(bob, inside)
    for machine, peer in ((one, other), (other, one)):
        entries = [entry.raw for entry in peer.ledger.read(UNIX)]
        machine.take_entries(entries, 0.0, UNIX, sender=Identity(b"c" * 32).peer_id)
        machine.handle_timer(0.0, UNIX)
        list(machine.datagrams_to_send())  # a ping that reaches nobody, or itself
    one.address, other.address = HERE, THERE
    one.hail(THERE, UNIX)
    exchange(one, other, 0.1)
    one.handle_timer(0.5, UNIX)  # its first ping, to an unreachable address, times out
    exchange(one, other, 0.5)
    assert one.knows(other)
    assert other.knows(one)
    assert other.membership.members[alice.peer_id].address == HERE


def test_an_unknown_node_may_push_only_its_own_membership_entry(pair: tuple[Machine, Machine], bob: Identity) -> None:
    one, other = pair
    third = Identity(b"c" * 32)
    of_third = sign_entry(draft(third.peer_id, "peers", str(third.peer_id), {}), third, KEYRING.network)
    of_bob = sign_entry(draft(bob.peer_id, "values", "key", 1), bob, KEYRING.network)
    own = next(iter(other.ledger.read(UNIX)))
    for message in (Push((of_third.raw,)), Push((of_bob.raw,)), Push((own.raw, own.raw)), Have((bytes(8),))):
        said_by(one, message, bob)
    assert one.drops == {"unknown_sender": 4}
    assert not one.membership.members


def test_a_forged_membership_entry_adds_no_member(pair: tuple[Machine, Machine], bob: Identity) -> None:
    one, other = pair
    raw = next(iter(other.ledger.read(UNIX))).raw
    said_by(one, Push((raw[:-64] + bytes(64),)), bob)
    assert one.drops == {"bad_signature": 1}
    assert not one.membership.members


def test_the_reply_to_an_unknown_nodes_ping_is_no_larger_than_the_ping(
    pair: tuple[Machine, Machine], bob: Identity
) -> None:
    one, _ = pair
    said_by(one, Ping(1, 1, bytes(8)), bob)
    (answer, destination), *more = list(one.datagrams_to_send())
    assert (destination, more) == (THERE, [])
    ping = encode_datagram(bytes(8), Ping(1, 1, bytes(8)))
    seal = DatagramSeal()
    seal.use(KEYRING.accepted(UNIX))
    assert len(seal.open(answer)) == len(ping)


def test_an_identity_request_without_a_matching_earlier_ping_is_dropped(pair: tuple[Machine, Machine]) -> None:
    one, other = pair
    one.met(other.identity.peer_id, THERE, 0.0)
    list(one.datagrams_to_send())
    said_by(one, Who(12345, 1, bytes(8)), other.identity)
    assert list(one.datagrams_to_send()) == []
    assert one.drops == {"replayed": 1}


def member(number: int) -> MemberState:
    peer = Identity(number.to_bytes(32)).peer_id
    return MemberState(peer, number.to_bytes(8), [Address(f"10.0.{number >> 8}.{number & 255}", 1)])


def test_new_entries_are_announced_to_a_peer_for_one_second_after_it_joins() -> None:
    catchup, newcomer, author = JoinCatchup(), member(1), member(2)
    catchup.add(newcomer, 10.0)
    catchup.note(b"before it", {author.peer}, 10.0)
    catchup.note(b"its own", {newcomer.peer}, 10.01)
    catchup.note(b"later", {author.peer}, 10.05)
    assert list(catchup.to_send(10.05)) == [], "announcements are batched"
    assert list(catchup.to_send(catchup.due)) == [(newcomer.address, [b"before it", b"later"])]
    assert catchup.due == float("inf")
    catchup.note(b"too late", {author.peer}, 10.0 + CATCHUP_TIME)
    assert catchup.due == float("inf")


def test_ledger_entry_announcements_to_new_peers_are_limited_in_number() -> None:
    catchup = JoinCatchup()
    for number in range(2 * MAX_NEW_PEERS):
        catchup.add(member(number), 1.0)
    for number in range(2 * MAX_ANNOUNCED):
        catchup.note(number.to_bytes(8), set(), 1.0)
    told = list(catchup.to_send(1.0 + BATCH_DELAY))
    assert len(told) == MAX_NEW_PEERS
    assert {len(ids) for _, ids in told} == {MAX_ANNOUNCED}
