from random import Random

import pytest

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.token import new_token
from kairos_core.errors import ProtocolError
from kairos_core.gossip.state_machine import Gossip, PeerAlive, PeerDead, SyncWanted
from kairos_core.ledger.ledger import MAX_RENEWALS, Ledger, draft
from kairos_core.model import Address
from kairos_core.net.rate_limit import MAX_BUCKETS, RateLimiter

UNIX = 1_800_000_000.0
KEYRING = Keyring(new_token(Random(1).choice))
HERE, THERE = Address("10.0.0.1", 7373), Address("10.0.0.2", 7373)


@pytest.fixture
def pair(alice: Identity, bob: Identity) -> tuple[Gossip, Gossip]:
    one, other = (Gossip(who, KEYRING, Ledger(KEYRING.network), Random(seed)) for seed, who in enumerate((alice, bob)))
    one.met(bob.peer_id, THERE, 0.0)
    other.met(alice.peer_id, HERE, 0.0)
    return one, other


def events(gossip: Gossip) -> list[object]:
    found = []
    while (event := gossip.next_event()) is not None:
        found.append(event)
    return found


def test_a_replayed_datagram_is_counted_and_ignored(pair: tuple[Gossip, Gossip]) -> None:
    one, other = pair
    one.handle_timer(1.0, UNIX)
    (datagram, destination), *_ = list(one.datagrams_to_send())
    assert destination == THERE
    other.receive_datagram(datagram, HERE, 1.0, UNIX)
    assert len(list(other.datagrams_to_send())) == 1
    other.receive_datagram(datagram, HERE, 1.1, UNIX)
    assert list(other.datagrams_to_send()) == []
    assert other.drops == {"replayed": 1}


def test_a_silent_peer_becomes_suspect_and_then_dead(pair: tuple[Gossip, Gossip], bob: Identity) -> None:
    one, _ = pair
    assert events(one) == [PeerAlive(bob.peer_id)]
    now, lives = 0.0, []
    while now < 10.0:
        now = max(one.next_timer(), now + 0.001)
        one.handle_timer(now, UNIX + now)
        lives.append((round(now, 1), one.membership.members[bob.peer_id].life.name))
    assert [event for event in events(one) if not isinstance(event, SyncWanted)] == [PeerDead(bob.peer_id)]
    assert [name for at, (_, name) in enumerate(lives) if at == 0 or lives[at - 1][1] != name] == [
        "ALIVE",
        "SUSPECT",
        "DEAD",
    ]


def test_a_node_reads_queued_replies_after_a_pause_before_it_suspects_a_peer(
    pair: tuple[Gossip, Gossip], bob: Identity
) -> None:
    one, other = pair
    one.handle_timer(1.0, UNIX)
    pings = list(one.datagrams_to_send())
    for datagram, _ in pings:
        other.receive_datagram(datagram, HERE, 1.0, UNIX)
    one.handle_timer(1000.0, UNIX + 999.0)  # the answers have waited in the socket since
    for datagram, _ in other.datagrams_to_send():
        one.receive_datagram(datagram, THERE, 1000.0, UNIX + 999.0)
    one.handle_timer(1000.6, UNIX + 999.6)
    assert [member.life.name for member in one.membership.alive()] == ["ALIVE"]
    assert PeerDead(bob.peer_id) not in events(one)


def test_a_peer_that_sends_on_a_stream_is_not_declared_dead(pair: tuple[Gossip, Gossip], bob: Identity) -> None:
    one, _ = pair
    for tenth in range(200):
        one.heard(bob.peer_id, tenth / 10)
        one.handle_timer(tenth / 10, UNIX)
    assert [member.peer for member in one.membership.alive()] == [bob.peer_id]


def test_random_bytes_and_datagrams_from_unknown_senders_are_dropped_and_counted(pair: tuple[Gossip, Gossip]) -> None:
    one, _ = pair
    unknown = Gossip(Identity(b"s" * 32), KEYRING, Ledger(KEYRING.network), Random(9))
    unknown.write(draft(unknown.identity.peer_id, "values", "of an unknown node", 1), 0.0, UNIX)
    unknown.met(one.identity.peer_id, HERE, 0.0)
    for datagram, _ in unknown.datagrams_to_send():
        one.receive_datagram(datagram, THERE, 1.0, UNIX)
    one.receive_datagram(b"noise", THERE, 1.0, UNIX)
    assert one.drops == {"unknown_sender": 1, "truncated": 1}


def test_the_rate_limiter_allows_each_key_a_burst_and_then_a_steady_rate() -> None:
    pace = RateLimiter(rate=20.0, burst=256.0)
    for _ in range(256):
        assert pace.has("a", 1.0, 100.0)
        pace.spend("a", 1.0, 100.0)
    assert not pace.has("a", 1.0, 100.0)
    assert pace.has("b", 1.0, 100.0)
    assert pace.has("a", 20.0, 101.0)
    assert not pace.has("a", 21.0, 101.0)
    assert not pace.has("a", 1.0, 50.0), "a clock that was set back gives nothing"
    for number in range(2 * MAX_BUCKETS):
        pace.spend(number, 1.0, 101.0)
    assert len(pace._buckets) == MAX_BUCKETS


def test_too_frequent_updates_of_one_ledger_entry_are_rejected(alice: Identity) -> None:
    writer, reader = Ledger(KEYRING.network), Ledger(KEYRING.network)
    refused = 0
    for n in range(300):
        raw = writer.write(alice, draft(alice.peer_id, "values", "same key", n), UNIX).entry.raw
        try:
            reader.take(raw, UNIX)
        except ProtocolError as error:
            assert error.drop == "too_fast"
            refused += 1
    assert refused == 300 - 256 - 1, "the first one replaced nothing"


def test_the_ledger_rate_limit_does_not_apply_to_new_entry_keys(alice: Identity) -> None:
    writer, reader = Ledger(KEYRING.network), Ledger(KEYRING.network)
    for n in range(600):
        reader.take(writer.write(alice, draft(alice.peer_id, "values", f"{n}", n), UNIX).entry.raw, UNIX)
    assert len(reader) == 600
    assert len(writer.renewals(alice.peer_id, UNIX + 22_000)) == MAX_RENEWALS


def test_a_peers_short_id_differs_between_networks(alice: Identity) -> None:
    other = Keyring(new_token(Random(2).choice))
    here, there = (Gossip(alice, keyring, Ledger(keyring.network), Random(0)) for keyring in (KEYRING, other))
    assert here._tag != there._tag


def test_a_node_does_not_probe_itself_when_two_sites_share_a_private_address(
    pair: tuple[Gossip, Gossip], alice: Identity, bob: Identity
) -> None:
    one, other = pair
    inner, outer = "192.168.1.2:7373", "203.0.113.5:7373"
    one.write(draft(alice.peer_id, "peers", str(alice.peer_id), {"addresses": [inner]}), 0.0, UNIX)
    other.write(draft(bob.peer_id, "peers", str(bob.peer_id), {"addresses": [inner, outer]}), 0.0, UNIX)
    told = other.ledger.held("peers", str(bob.peer_id))
    assert told is not None
    one.take_entries([told.raw], 0.0, UNIX, sender=bob.peer_id)
    assert one.membership.members[bob.peer_id].candidates == [THERE, Address.parse(outer)]


def test_while_an_answer_is_late_only_pings_go_to_other_addresses(pair: tuple[Gossip, Gossip], bob: Identity) -> None:
    one, _ = pair
    private = Address("192.168.1.2", 7373)
    member = one.membership.members[bob.peer_id]
    member.learn([private])
    one.handle_timer(1.0, UNIX)
    one.handle_timer(1.5, UNIX + 0.5)
    assert private in {destination for _, destination in one.datagrams_to_send()}
    assert member.address == THERE
