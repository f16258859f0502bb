"""The enrollment protocol serves only the bundle of orders, within limits, to any holder of the original token."""

from collections import Counter
from random import Random

import pytest

from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.seal import SEAL_OVERHEAD, DatagramSeal
from kairos_core.crypto.token import new_token
from kairos_core.gossip.membership import Membership
from kairos_core.gossip.wire import Ping, encode_datagram, tag_of
from kairos_core.interfaces.transport import MAX_DATAGRAM
from kairos_core.model import Address, PeerId
from kairos_core.trust import enrollment
from kairos_core.trust.enrollment import NOTICE_SIZE, EnrollmentProtocol, enrollment_key

BUNDLE = Random(0).randbytes(20_000)
PEER = PeerId(bytes(32))
UNREADABLE = b"\x01" * 100


class Side:
    def __init__(self, number: int, bundle: bytes = b"", network: int = 0) -> None:
        self.address, self.keyring = Address(f"192.0.2.{number}", 7373), Keyring(new_token(Random(network).choice))
        self.drops: Counter[str] = Counter()
        self.fetched: list[bytes] = []
        self.protocol = EnrollmentProtocol(self.keyring, Random(number), self.drops, self.fetched.append)
        if bundle:
            self.keyring.switch(bundle[:32])
            self.protocol.offer(bundle)

    def answer(self, data: bytes, source: Side) -> bytes:
        self.protocol.receive(data, source.address, 0.0, 0.0)
        return b"".join(datagram for datagram, _ in self.protocol.datagrams_to_send())


def talk(client: Side, member: Side, data: bytes = UNREADABLE, lost_after: int = 1000) -> int:
    """Exchange datagrams until one has no answer or is lost; return their number."""
    sent = 0
    while data and sent < lost_after:
        assert len(data) <= MAX_DATAGRAM
        data, client, member, sent = member.answer(data, client), member, client, sent + 1
    return sent


def test_an_enrollment_transfer_resumes_after_a_lost_datagram() -> None:
    client, member = Side(1), Side(2, BUNDLE)
    assert [talk(client, member, lost_after=22) for _ in range(3)] == [22, 20, 2]
    assert client.fetched == [BUNDLE]


def test_a_secret_rotation_notice_is_smaller_than_the_smallest_gossip_ping() -> None:
    tag = tag_of(PEER, bytes(16))
    assert len(encode_datagram(tag, Ping(0, 0, Membership(tag).census(0)))) + SEAL_OVERHEAD > NOTICE_SIZE


def test_enrollment_starts_only_after_a_secret_rotation_in_the_same_network() -> None:
    assert talk(Side(1), Side(2)) == 1
    assert talk(Side(1, BUNDLE[1:], network=1), Side(2, BUNDLE)) == 2


def test_an_enrollment_cookie_is_valid_only_from_the_address_that_received_it() -> None:
    client, member = Side(1), Side(2, BUNDLE)
    question = client.answer(member.answer(UNREADABLE, client), member)
    assert len(member.answer(question, Side(3))) == len(question) < len(member.answer(question, client))


def test_enrollment_answers_are_rate_limited_per_address() -> None:
    greedy, member = Side(1), Side(2, BUNDLE)
    assert sum(bool(member.answer(UNREADABLE, greedy)) for _ in range(1100)) == enrollment.SOURCE_BURST
    assert member.answer(UNREADABLE, Side(3))


@pytest.mark.parametrize(("size", "drop"), [(10, "malformed"), (enrollment.MAX_BUNDLE + 1, "oversized")])
def test_forged_data_does_not_block_a_real_enrollment_transfer(size: int, drop: str) -> None:
    client, liar = Side(1), Side(3, BUNDLE)
    liar.protocol._bundle = bytes(size)
    talk(client, liar)
    talk(client, Side(2, BUNDLE))
    assert (client.fetched, client.drops) == ([BUNDLE], {drop: 1})


def test_a_machine_awaiting_approval_is_listed_temporarily_with_a_sanitized_name() -> None:
    client, member = Side(1), Side(2, BUNDLE)
    talk(client, member)
    client.protocol.knock(PEER, "shop\x1b[2J", 0.0)
    [(knock, _)] = client.protocol.datagrams_to_send()
    talk(client, member, knock)
    assert [(each.peer, each.name) for each in member.protocol.visitors(1.0)] == [(PEER, "shop??2J")]
    assert (
        member.protocol.visitors(enrollment.PENDING_TIMEOUT) == client.protocol.doors(enrollment.PENDING_TIMEOUT) == []
    )


def test_random_messages_cause_no_error_and_no_traffic_amplification() -> None:
    random, attacker, member, seal = Random(1), Side(1), Side(2, BUNDLE), DatagramSeal()
    seal.use([enrollment_key(attacker.keyring)])
    for _ in range(1000):
        message = bytes([random.randrange(6)]) + random.randbytes(random.choice((0, 17, 18, 22, 23, 50, 1000)))
        for data in (message, seal.seal(message, random.randbytes(12))):
            assert len(member.answer(data, attacker)) <= len(data)
    assert member.fetched == member.protocol.visitors(0.0) == []
    assert member.drops["malformed"]


def test_rotation_notices_from_another_host_cannot_interrupt_an_enrollment() -> None:
    client, member, noisy = Side(1), Side(2, BUNDLE), Side(3, BUNDLE[1:])
    question = client.answer(member.answer(UNREADABLE, client), member)
    for port in range(1, 50):
        noisy.address = Address(noisy.address.host, port)
        client.answer(noisy.answer(UNREADABLE, client), noisy)
    talk(client, member, question)
    assert client.fetched == [BUNDLE]
