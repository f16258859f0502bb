"""Opening by a header template: it accepts what `open` accepts, and nothing else."""

from __future__ import annotations

import struct
import sys
from collections import Counter
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, Buffer, ReceiveBuffer
from kairos_net_vpn.records.fragment_buffer import GROUP_BUFFER_SIZE, BufferPool
from kairos_net_vpn.records.header_template import MAX_TEMPLATES
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.reassembly import Span
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.vnet import GSO_TCPV4, NEEDS_CSUM, TCP, VNET_FIELDS

sys.path.insert(0, str(Path(__file__).parent))
sealing: Any = import_module("sealing")
KEY = bytes(range(32))
SIZE = 1472


def tcp(length: int, fill: int = 7) -> bytes:
    """Return a super-packet of TCP with this much payload."""
    ip = struct.pack("!BBHHHBBHII", 0x45, 0, 40 + length, 0, 0x4000, 64, TCP, 0, 1, 2)
    header = VNET_FIELDS.pack(NEEDS_CSUM, GSO_TCPV4, 40, 1360, 20, 16)
    return header + ip + bytes(12) + b"\x50\x10" + bytes(6) + bytes([fill]) * length


class Ends:
    """A sealer, and an opener that receives its records as from a socket."""

    def __init__(self, *, chacha: bool = False) -> None:
        self.sealer = Sealer(KEY, 0xAABBCCDD, chacha=chacha)
        self.opener = Opener(KEY, Counter(), BufferPool())

    def seal(self, frame: bytes, members: int = 8) -> bytes:
        """Return the datagrams of a frame, concatenated."""
        return bytes(sealing.SendBuffers().seal(self.sealer, frame, SIZE, members))

    def open_by_template(self, wire: bytes) -> bytes | None:
        opened = self.opener.open_by_known_template(ReceiveBuffer.copy(wire, SIZE))
        return None if opened is None else bytes(opened[0])

    def open(self, wire: bytes) -> list[bytes]:
        return self._open(ReceiveBuffer.copy(wire, SIZE))

    def open_first_by_template(self, wire: bytes) -> list[bytes]:
        """Return the frames of a receive that is opened by a template if one matches, else by `open`."""
        received = ReceiveBuffer.copy(wire, SIZE)
        opened = self.opener.open_by_known_template(received)
        if opened is not None:
            return [bytes(opened[0])]
        fragments = self.opener.store_fragment(received)
        if fragments is None:
            return self._open(received)
        frame = self.opener.open_reassembled(fragments, Buffer(GROUP_BUFFER_SIZE)) if fragments.is_whole else None
        return [] if frame is None else [bytes(frame)]

    def _open(self, wire: ReceiveBuffer) -> list[bytes]:
        whole = wire.tail >= HEADER_SIZE  # a datagram shorter than a header never reaches the opener
        span = Span(0, wire.count, wire.tail) if whole else Span(0, wire.count - 1, SIZE)
        return [bytes(frame) for frame in self.opener.open(wire, span)]


@pytest.mark.parametrize("chacha", [False, True])
@pytest.mark.parametrize("members", [1, 2, 8, 64])
def test_the_next_packet_of_a_stream_matches_the_cached_header_template(chacha: bool, members: int) -> None:
    ends = Ends(chacha=chacha)
    ends.sealer.counter = begin = 0xFFFF_FFF0  # so that all digits of the number change
    first = ends.seal(tcp(58000), members)
    assert ends.open_by_template(first) is None
    assert ends.open(first) == [tcp(58000)]
    for fill in range(40):
        assert ends.open_by_template(ends.seal(tcp(58000, fill), members)) == tcp(58000, fill)
    assert ends.opener.losses.opened == ends.sealer.counter - begin
    assert not ends.opener.drops


def test_a_header_template_matches_packets_of_slightly_different_length() -> None:
    ends = Ends()
    ends.open(ends.seal(tcp(58000)))
    for length in (57990, 58001):
        assert ends.open_by_template(ends.seal(tcp(length))) == tcp(length)


def test_a_replayed_packet_does_not_match_the_cached_header_template() -> None:
    ends = Ends()
    ends.open(ends.seal(tcp(58000)))
    wire = ends.seal(tcp(58000))
    assert ends.open_by_template(wire) is not None
    assert ends.open_by_template(wire) is None
    assert ends.open(wire) == []
    assert ends.opener.drops.total() > 0


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_the_header_cache_does_not_change_how_corrupted_packets_are_handled(data: st.DataObject) -> None:
    templated, parsing = Ends(), Ends()
    length, members = data.draw(st.sampled_from([5000, 20000, 58000])), data.draw(st.sampled_from([2, 8, 64]))
    first, wire = templated.seal(tcp(length), members), bytearray(templated.seal(tcp(length), members))
    assert templated.open(first) == parsing.open(first) == [tcp(length)]
    count = -(-len(wire) // SIZE)
    datagram = data.draw(st.integers(0, count - 1))
    begin, end = datagram * SIZE, min(len(wire), (datagram + 1) * SIZE)
    match data.draw(st.sampled_from(["flip", "header", "drop", "cut", "swap"])):
        case "flip":
            wire[data.draw(st.integers(begin, end - 1))] ^= 1 << data.draw(st.integers(0, 7))
        case "header":
            wire[begin + data.draw(st.integers(0, HEADER_SIZE - 1))] ^= 1 << data.draw(st.integers(0, 7))
        case "drop":
            del wire[begin:end]
        case "cut":
            del wire[len(wire) - data.draw(st.integers(1, 200)) :]
        case "swap":
            wire = wire[begin:end] + wire[:begin] + wire[end:] if end - begin == SIZE and datagram else wire[SIZE:]
    assert templated.open_first_by_template(bytes(wire)) == parsing.open(bytes(wire))
    assert templated.opener.drops == parsing.opener.drops
    assert templated.opener.losses.take(1.0) == parsing.opener.losses.take(1.0)
    following = templated.seal(tcp(length), members)
    assert [templated.open_by_template(following)] == parsing.open(following) == [tcp(length)]


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_the_header_cache_does_not_change_how_packets_are_reassembled(
    data: st.DataObject,
) -> None:
    """The opener without templates gets the same datagrams one by one, the last one first."""
    templated, parsing = Ends(), Ends()
    length = data.draw(st.sampled_from([5000, 20000, 58000]))
    first = templated.seal(tcp(length), 64)
    assert templated.open_first_by_template(first) == parsing.open(first) == [tcp(length)]
    second = templated.seal(tcp(length), 64)
    assert templated.open_first_by_template(second) == parsing.open(second) == [tcp(length)]
    wire = templated.seal(tcp(length, 3), 64)
    sent = [wire[at : at + SIZE] for at in range(0, len(wire), SIZE)]
    lost = data.draw(st.sets(st.integers(0, len(sent) - 1), min_size=1, max_size=3))
    came = [each for place, each in enumerate(sent) if place not in lost]
    if data.draw(st.booleans()) and len(came) > 1:  # in another order
        came.insert(0, came.pop(data.draw(st.integers(1, len(came) - 1))))
    runs = [came] if all(len(each) == SIZE for each in came[:-1]) else [[each] for each in came]
    frames = [frame for run in runs for frame in templated.open_first_by_template(b"".join(run))]
    other = [frame for each in came for frame in parsing.open(each)]
    assert frames == other == []
    for ends in (templated, parsing):
        kept = {name: fragments.missing(is_passed=True) for name, fragments in ends.opener.waiting.items()}
        assert kept == ({sent[0][:16]: sorted(lost)} if came else {})
    others = data.draw(st.lists(st.sampled_from(sent), max_size=4))
    again = data.draw(st.permutations([sent[place] for place in sorted(lost)] + others))
    assert [frame for each in again for frame in templated.open_first_by_template(each)] == [tcp(length, 3)]
    assert [frame for each in reversed(again) for frame in parsing.open(each)] == [tcp(length, 3)]
    assert not templated.opener.waiting
    assert templated.opener.losses.take(1.0)[0] == 0


@pytest.mark.parametrize("runt", range(HEADER_SIZE))
def test_a_valid_packet_followed_by_a_truncated_datagram_is_accepted(runt: int) -> None:
    ends = Ends()
    frame = tcp(8 * (SIZE - HEADER_SIZE) - TAG - 50)  # a record that ends with a whole datagram
    for _ in range(2):
        wire = ends.seal(frame)
        assert len(wire) == 8 * SIZE
        assert ends.open(wire + bytes(runt)) == [frame]
    assert ends.open_by_template(ends.seal(frame)) == frame


def test_the_header_template_cache_is_bounded() -> None:
    ends = Ends()
    for count in range(2, 2 * MAX_TEMPLATES):
        ends.open(ends.seal(tcp(count * (SIZE - HEADER_SIZE) - 200)))
    assert 0 < len(ends.opener._templates) <= MAX_TEMPLATES
