"""Retransmit requests: lost datagrams are requested and retransmitted, and later super-packets wait for them."""

from __future__ import annotations

import struct
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.dataplane.underlay import split
from kairos_net_vpn.records import retransmit_requests
from kairos_net_vpn.records.control_frames import RetransmitRequest, decode_retransmit, encode_retransmit
from kairos_net_vpn.records.datagrams import Buffer, ReceiveBuffer
from kairos_net_vpn.records.drops import VpnDrop
from kairos_net_vpn.records.fragment_buffer import GROUP_BUFFER_SIZE, BufferPool
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.reassembly import Span
from kairos_net_vpn.records.retransmit_buffer import MAX_RECORDS, RetransmitBuffer
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.send_buffer import SendBuffer
from kairos_net_vpn.records.vnet import GSO_TCPV4, NEEDS_CSUM, TCP, VNET_FIELDS

sys.path.insert(0, str(Path(__file__).parent))
sealing: Any = import_module("sealing")
KEY = bytes(range(32))
SIZE = 1472
SESSION = 7
LENGTH = 20000
HEADERS = 50


def tcp(number: int) -> bytes:
    """Return a TCP super-packet of 14 datagrams, marked with `number`."""
    ip = struct.pack("!BBHHHBBHII", 0x45, 0, 40 + LENGTH, 0, 0x4000, 64, TCP, 0, 1, 2)
    header = VNET_FIELDS.pack(NEEDS_CSUM, GSO_TCPV4, 40, 1360, 20, 16)
    return header + ip + bytes(12) + b"\x50\x10" + bytes(6) + bytes([number % 256]) * LENGTH


class Line:
    """A sender, a receiver, and a path that drops the nth datagram if `loses(n)` is true.

    The rest of a group arrives in one receive call, or with `splits` in a new one after each loss, as in IPv4.
    """

    uses_templates = True
    """Whether the receiver tries its header templates for fragments of groups."""

    def __init__(
        self, loses: Callable[[int], bool] = lambda _: False, *, delay: float = 0.0003, splits: bool = False
    ) -> None:
        self.now, self.sent, self.lost = 5.0, 0, 0
        self.delay = delay
        self.opener = Opener(KEY, Counter(), BufferPool())
        self.stored = RetransmitBuffer(SendBuffer)
        self.frames: list[bytes] = []
        self.asked: list[RetransmitRequest] = []
        self._loses, self._splits = loses, splits
        self._sealer = Sealer(KEY, 0xAABBCCDD, chacha=False)
        self._buffers = sealing.SendBuffers()
        self._under_way: deque[tuple[float, list[RetransmitRequest]]] = deque()

    def send(self, frame: bytes, members: int = 64) -> None:
        buffers, number = self._buffers, self._sealer.counter
        wire = buffers.seal(self._sealer, frame, SIZE, members)
        if wire.obj is buffers.record.octets.obj:
            buffers.record = self.stored.exchange((SESSION, number), wire, SIZE, buffers.record)
        else:
            self.stored.copy((SESSION, number), wire, SIZE)
        self.now += 0.0001
        self._carry([bytes(each) for each in split((wire,), SIZE)])
        self.answer()

    def answer(self) -> None:
        """Answer the requests whose path delay has passed."""
        while self._under_way and self._under_way[0][0] <= self.now:
            _, wanted = self._under_way.popleft()
            again = [
                self.find(each.number, each.group, member)
                for each in decode_retransmit(encode_retransmit(wanted))
                for member in each.members
            ]
            self._carry([datagram for datagram in again if datagram])

    def find(self, number: int, group: int, member: int) -> bytes:
        """Return a datagram from the retransmit buffer, or empty bytes if it is not there."""
        return bytes(self.stored.find(SESSION, number, group, member) or b"")

    def rest(self, seconds: float = 0.1) -> None:
        """Advance time, and run the timers as the data plane does."""
        end = self.now + seconds
        while self.now < end:
            self.now += 0.0005
            self.answer()
            due = self.opener.check_requests_at(self.now)
            if due is not None:
                self._ask()
                self._release()

    def _carry(self, datagrams: list[bytes]) -> None:
        """Carry datagrams of one size but the last."""
        arriving: list[bytes] = []
        for datagram in datagrams:
            self.sent += 1
            is_lost = self._loses(self.sent)
            if is_lost:
                self.lost += 1
            else:
                arriving.append(datagram)
            if len(datagram) < SIZE or (self._splits and is_lost):
                self._receive(arriving)
                arriving = []
        self._receive(arriving)

    def _receive(self, datagrams: list[bytes]) -> None:
        if not datagrams:
            return
        wire = ReceiveBuffer.copy(b"".join(datagrams), max(map(len, datagrams)))
        for frame in self._open(wire):
            self.opener.held.hold(memoryview(bytes(frame)), self.opener.last_counter, None)
            self._release()
        self._ask()

    def _open(self, wire: ReceiveBuffer) -> Iterable[memoryview]:
        """Open a receive by a header template if one matches its fragment, else by `open`."""
        fragments = self.opener.store_fragment(wire) if self.uses_templates else None
        if fragments is None:
            return self.opener.open(wire, Span(0, wire.count, wire.tail))
        frame = self.opener.open_reassembled(fragments, Buffer(GROUP_BUFFER_SIZE)) if fragments.is_whole else None
        return [] if frame is None else [frame]

    def _release(self) -> None:
        self.frames += map(bytes, self.opener.held.release(self.opener.first_awaited(self.now)))

    def _ask(self) -> None:
        wanted = self.opener.choose_requests(self.now)
        if wanted:
            self.asked += wanted
            self._under_way.append((self.now + self.delay, wanted))


@pytest.mark.parametrize("splits", [False, True])
def test_a_lost_datagram_is_retransmitted_and_the_stream_stays_in_order(splits: bool) -> None:
    line = Line(lambda place: place in (5, 90, 110), splits=splits)
    frames = [tcp(number) for number in range(12)]
    for frame in frames:
        line.send(frame)
    line.rest()
    assert sorted(line.frames) == sorted(frames)
    assert [(each.number, each.members) for each in line.asked] == [(0, b"\4"), (6, b"\4"), (7, b"\n")]
    assert line.frames[5:] == frames[5:], "after the first answer, frames are held to keep their order"
    assert not line.opener.drops
    assert line.opener.take_report(line.now) == (0, 12 * 14)


@settings(max_examples=150, deadline=None)
@given(
    seed=st.integers(0, 1 << 30),
    share=st.sampled_from((0.0, 0.01, 0.02)),
    members=st.sampled_from((2, 8, 64)),
    delay=st.sampled_from((0.0001, 0.0008, 0.003)),
    splits=st.booleans(),
    uses_templates=st.booleans(),
)
def test_retransmission_recovers_nearly_all_randomly_lost_data_without_duplicates(
    seed: int, share: float, members: int, delay: float, *, splits: bool, uses_templates: bool
) -> None:
    random = Random(seed)
    line = Line(lambda _: random.random() < share, delay=delay, splits=splits)
    line.uses_templates = uses_templates
    frames = [tcp(number) for number in range(60)]
    for frame in frames:
        line.send(frame, members)
    line.rest(2.0)
    got: Counter[int] = Counter()
    for frame in line.frames:  # a packet may come in parts
        assert frame.count(frame[-1], HEADERS) == len(frame) - HEADERS > 0
        got[frame[-1]] += len(frame) - HEADERS
    assert max(got.values()) == LENGTH, "none comes twice"
    assert got.total() >= 0.97 * LENGTH * len(frames), "without retransmits much more is lost"
    if members == 64:
        hopeless = line.opener.drops[VpnDrop.INCOMPLETE]
        assert len(got) >= len(frames) - hopeless - 1, "a loss at the very end cannot be detected"
    assert not line.opener.held


def test_a_lost_retransmission_is_requested_again() -> None:
    line = Line(lambda place: place in (3, 71))  # a datagram of the first packet, and its retransmission
    frames = [tcp(number) for number in range(12)]
    for frame in frames:
        line.send(frame)
    line.rest(2.0)
    assert sorted(line.frames) == sorted(frames)
    assert [(each.number, each.members) for each in line.asked] == [(0, b"\2")] * 2


def test_the_receiver_gives_up_after_repeated_unanswered_retransmit_requests() -> None:
    line = Line(lambda place: place == 3, delay=10.0)  # no answer comes
    for number in range(40):
        line.send(tcp(number))
    line.rest(3 * 3 * retransmit_requests.MAX_RTT)
    for number in range(40):
        line.send(tcp(number))
    assert len(line.asked) == retransmit_requests.MAX_GROUP_REQUESTS
    assert line.opener.drops == {VpnDrop.INCOMPLETE: 1}
    assert len(line.frames) == 79, "later frames are not held forever"


def test_no_retransmission_is_requested_after_a_long_burst_of_losses() -> None:
    most = retransmit_requests.MAX_MISSING
    for count in (most, most + 1):
        line = Line(lambda place, count=count: 3 <= place < 3 + count)
        for number in range(4):
            line.send(tcp(number))
        line.rest()
        assert len(line.frames) == (4 if count == most else 3)
        assert bool(line.asked) is (count == most)
        assert line.opener.check_requests_at(line.now) is None, "nothing is waited for"


def test_retransmit_requests_are_rate_limited_under_heavy_packet_loss() -> None:
    line = Line(lambda place: place % 8 == 0)
    for number in range(400):
        line.send(tcp(number))
    asked = sum(len(each.members) for each in line.asked)
    assert asked <= retransmit_requests.MAX_REQUEST_CREDIT + line.sent * retransmit_requests.REQUEST_SHARE
    assert line.opener.drops[VpnDrop.INCOMPLETE] + len(line.opener.waiting) > 200


def test_persistent_queueing_delay_pauses_retransmit_requests() -> None:
    line = Line(lambda place: place % 50 == 0)
    for number in range(20):
        line.send(tcp(number))
    line.rest()
    line.delay += 2 * retransmit_requests.STANDING_DELAY
    for number in range(60):
        line.send(tcp(number))
        line.rest(0.01)
    asked = len(line.asked)
    for number in range(40):
        line.send(tcp(number))
        line.rest(0.01)
    assert len(line.asked) <= asked + retransmit_requests.MAX_GROUP_REQUESTS, "losses must reach TCP"
    line.delay = 0.0003
    line.rest(retransmit_requests.CONGESTION_PAUSE)
    asked = len(line.asked)
    for number in range(20):
        line.send(tcp(number))
    assert len(line.asked) > asked


@pytest.mark.parametrize(
    "late", [0.8 * retransmit_requests.REORDER_TIMEOUT, 3 * retransmit_requests.STANDING_DELAY], ids=["little", "much"]
)
def test_occasional_late_answers_do_not_pause_retransmit_requests(late: float) -> None:
    """The path has no queue, but the machines at its ends are sometimes busy."""
    line, busy = Line(lambda place: place % 40 == 0), set[bytes]()
    for number in range(250):
        line.delay = 0.0003
        if number // 20 % 3 == 2:
            line.delay = late
            busy.add(tcp(number))
        line.send(tcp(number))
        line.rest(0.002)
    line.rest()
    assert line.lost > 60
    missing = {tcp(number) for number in range(250)} - set(line.frames)
    assert missing <= busy
    assert not missing or late > retransmit_requests.REORDER_TIMEOUT


def test_the_reorder_timeout_grows_when_retransmissions_are_slow() -> None:
    line = Line(lambda place: place % 40 == 0)
    for number in range(250):
        line.delay = 2 * retransmit_requests.REORDER_TIMEOUT if number % 2 else 0.0003
        line.send(tcp(number))
        line.rest(0.002)
    line.rest()
    assert line.frames[-120:] == [tcp(number) for number in range(130, 250)]


def test_the_loss_of_a_packets_last_datagram_is_detected_by_timeout() -> None:
    line = Line(lambda place: place in (3, 14))  # no datagram follows the second loss, so only a timeout detects it
    line.send(tcp(0))
    line.rest(3 * retransmit_requests.MAX_RTT)
    assert [each.members for each in line.asked] == [b"\2", b"\r"]
    assert line.frames == [tcp(0)]
    assert line.opener.check_requests_at(line.now) is None


def test_heavily_reordered_datagrams_are_reassembled_without_retransmit_requests() -> None:
    line = Line()
    line._carry, carry = lambda _: None, line._carry  # type: ignore[method-assign]
    line.send(tcp(0))
    sent = [line.find(0, 0, member) for member in range(14)]
    carry(sent[10:12] + sent[:1])  # nine are missing before the last one received
    assert not line.asked
    carry(sent[1:10])
    carry(sent[12:])
    assert line.frames == [tcp(0)]


def test_a_duplicate_caused_by_a_retransmission_is_not_counted_as_a_replay() -> None:
    line = Line(lambda place: place == 3)
    line.send(tcp(0))
    again = line.find(0, 0, 2)
    line._receive([again])  # the delayed original; the retransmission follows
    line.rest()
    assert line.frames == [tcp(0)]
    assert line.opener.drops == {VpnDrop.UNNEEDED: 1}
    line._receive([line.find(0, 0, 5)])
    assert line.opener.drops == {VpnDrop.UNNEEDED: 2}
    line.send(tcp(1))
    line._receive([line.find(1, 0, 5)])
    assert line.opener.drops == {VpnDrop.UNNEEDED: 2, VpnDrop.REPLAYED: 1}


def test_late_answers_for_an_abandoned_group_are_not_counted_as_replays() -> None:
    line = Line(lambda place: place == 3, delay=60)
    line.send(tcp(0))
    line.rest(2)
    assert line.opener.drops == {VpnDrop.INCOMPLETE: 1}
    answers = [line.find(0, 0, member) for member in range(14)]
    line._receive(answers)
    assert line.frames == [tcp(0)]
    line._receive(answers[2:3])
    line._receive(answers)
    assert line.frames == [tcp(0)]
    assert line.opener.drops == {VpnDrop.INCOMPLETE: 1, VpnDrop.UNNEEDED: 2}


def test_retransmits_are_requested_only_for_gso_packets() -> None:
    opener, sealer = Opener(KEY, Counter(), BufferPool()), Sealer(KEY, 1 << 20, chacha=False)
    first, _, last = sealer.seal_control_frame(bytes(4000), SIZE)
    wire = ReceiveBuffer.copy(bytes(first) + last, SIZE)
    assert not list(opener.open(wire, Span(0, 2, wire.tail)))
    assert len(opener.waiting) == 1
    assert opener.choose_requests(1.0) == []


def test_a_duplicate_datagram_arriving_after_reassembly_is_dropped_as_a_replay() -> None:
    line = Line()
    line.send(tcp(1))
    first = line.find(0, 0, 0)
    line._receive([first])
    assert not line.opener.waiting
    assert line.opener.drops == {VpnDrop.REPLAYED: 1}


# -- the retransmit buffer


def test_the_retransmit_buffer_keeps_only_the_latest_gso_packets() -> None:
    line = Line()
    for number in range(MAX_RECORDS + 3):
        line.send(tcp(number), members=4)
    per_packet = line._sealer.counter // (MAX_RECORDS + 3)
    assert line.find(2 * per_packet, 0, 0) == b""
    assert len(line.find(3 * per_packet, 0, 0)) == SIZE
    assert len(line.stored._by_name) == MAX_RECORDS


@pytest.mark.parametrize("members", [1, 3, 4, 64])
def test_the_retransmit_buffer_returns_only_the_exact_datagram_requested(members: int) -> None:
    line = Line()
    carried: list[list[bytes]] = []
    line._carry = carried.append  # type: ignore[method-assign]
    line.send(tcp(1), members)
    line.send(tcp(2), members)
    number = line._sealer.counter // 2
    for at, sent in enumerate(carried):
        for datagram in sent:
            assert line.find(at * number, datagram[7], datagram[6]) == datagram
    assert line.stored.find(SESSION + 1, 0, 0, 0) is None, "of another session"
    assert line.find(number - 1, 0, 0) == (b"" if number > 1 else line.find(0, 0, 0))
    assert line.find(0, 0, 15) == b""
    assert line.find(0, 200, 0) == b""
    assert line.find(0, 0, min(members, 14)) == b"", "that is the next group's"


@pytest.mark.parametrize("members", [4, 64])
def test_a_buffer_kept_for_retransmission_is_not_reused_for_sending(members: int) -> None:
    line = Line()
    for number in range(3 * MAX_RECORDS):
        line.send(tcp(number), members)
        held = {id(record.buffer) for record in line.stored._by_name.values()}
        assert len(held) == len(line.stored._by_name)
        assert id(line._buffers.record) not in held


def test_a_packet_too_large_for_the_retransmit_buffer_is_not_stored() -> None:
    store = RetransmitBuffer(lambda: Buffer(4000))
    for number in range(2 * MAX_RECORDS):
        length = 4001 if number % 2 else 4000
        store.copy((SESSION, number), memoryview(bytearray(b"\0" * length)), 1000)
    assert [store.find(SESSION, number, 0, 0) is not None for number in range(MAX_RECORDS, 2 * MAX_RECORDS)] == [
        True,
        False,
    ] * (MAX_RECORDS // 2)
