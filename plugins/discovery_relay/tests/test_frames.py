"""The relay protocol's codecs: valid messages round-trip, and all other bytes are rejected."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import example, given
from hypothesis import strategies as st
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import (
    HELLO_SIZE,
    MAX_DATA,
    Frame,
    FrameReader,
    Hello,
    Kind,
    Purpose,
    decode_hello,
    encode_frame,
    encode_hello,
)
from kairos_discovery_relay.server.forwarding import Run, runs

from kairos_core import ProtocolError

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
ROOM = KEY.public_key().public_bytes_raw()
NONCE = bytes(32)
ME = b"sender.."

NUMBERS = st.binary(min_size=8, max_size=8)
FRAMES = st.builds(
    Frame,
    st.sampled_from(Kind),
    NUMBERS,
    st.binary(max_size=60),
    st.integers(0, 255),
    st.integers(1, 65535),
)
FROM_MEMBERS = FRAMES.filter(lambda frame: frame.kind in (Kind.DATAGRAMS, Kind.PING, Kind.PONG))


@given(st.sampled_from(Purpose), NUMBERS, NUMBERS, st.binary(min_size=16, max_size=16))
def test_an_encoded_hello_message_decodes_to_the_same_values(
    purpose: Purpose, member: bytes, receiver: bytes, call: bytes
) -> None:
    hello = Hello(purpose, ROOM, member, receiver, call)
    assert decode_hello(encode_hello(hello, NONCE, KEY), NONCE) == hello


@given(st.integers(0, HELLO_SIZE - 1), st.integers(1, 255))
def test_a_hello_message_with_any_changed_byte_is_refused(place: int, change: int) -> None:
    data = bytearray(encode_hello(Hello(Purpose.MEMBER, ROOM, ME), NONCE, KEY))
    data[place] ^= change
    with pytest.raises(ProtocolError) as raised:
        decode_hello(bytes(data), NONCE)
    assert raised.value.drop in (RelayDrop.MALFORMED, RelayDrop.STRANGER)


def test_a_hello_message_cannot_be_replayed_on_another_connection() -> None:
    data = encode_hello(Hello(Purpose.MEMBER, ROOM, ME), NONCE, KEY)
    with pytest.raises(ProtocolError, match=RelayDrop.STRANGER):
        decode_hello(data, b"another challenge".ljust(32))


@given(st.binary(min_size=HELLO_SIZE, max_size=HELLO_SIZE))
def test_random_bytes_are_rejected_as_a_hello_message(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_hello(data, NONCE)


@given(st.lists(FRAMES, max_size=5), st.integers(1, 50))
def test_frames_are_decoded_correctly_however_the_byte_stream_is_split(frames: list[Frame], step: int) -> None:
    data, reader = b"".join(map(encode_frame, frames)), FrameReader()
    found = [frame for at in range(0, len(data), step) for frame in reader.feed(data[at : at + step])]
    assert found == frames


@given(st.binary(max_size=200))
@example(b"\x01\x00\x00\x01\xff\xff\xff\xff" + bytes(8))
@example(b"\x01" + bytes(15))
def test_client_and_server_parse_random_bytes_the_same_way(data: bytes) -> None:
    """The server parses in place, and also rejects frame kinds that only a relay may send."""
    try:
        frames = list(FrameReader().feed(data))
    except ProtocolError:
        with pytest.raises(ProtocolError):
            list(runs(memoryview(bytearray(data)), ME))
        return
    if all(frame.kind in (Kind.DATAGRAMS, Kind.PING, Kind.PONG) for frame in frames):
        taken = sum(run.frames for run in _runs_until_broken(data))
        assert taken == len(frames)


def _runs_until_broken(data: bytes) -> list[Run]:
    found = []
    try:
        for run in runs(memoryview(bytearray(data)), ME):
            found.append(run)
    except ProtocolError:
        pass  # the frame that follows is of a kind that members must not send
    return found


@given(st.lists(FROM_MEMBERS, max_size=6), st.binary(max_size=15))
def test_forwarding_only_replaces_the_receiver_id_with_the_sender_id(frames: list[Frame], rest: bytes) -> None:
    data = memoryview(bytearray(b"".join(map(encode_frame, frames)) + rest))
    found = list(runs(data, ME))
    assert [run.member for run in found for _ in range(run.frames)] == [frame.member for frame in frames]
    sent = list(FrameReader().feed(b"".join(run.data for run in found)))
    assert sent == [Frame(frame.kind, ME, frame.data, frame.lane, frame.size) for frame in frames]
    assert bytes(data[sum(len(run.data) for run in found) :]) == rest


def test_consecutive_datagrams_for_one_receiver_are_forwarded_together() -> None:
    to_a, to_b = (Frame(Kind.DATAGRAMS, name, b"12345", size=5) for name in (b"a" * 8, b"b" * 8))
    data = b"".join(map(encode_frame, (to_a, to_a, to_b, to_a, Frame(Kind.PING), Frame(Kind.PING))))
    assert [run.frames for run in runs(memoryview(bytearray(data)), ME)] == [2, 1, 1, 1, 1]


@pytest.mark.parametrize("kind", [Kind.HERE, Kind.GONE, Kind.CALLED])
def test_a_client_cannot_send_frame_types_reserved_for_the_relay(kind: Kind) -> None:
    data = encode_frame(Frame(Kind.DATAGRAMS, b"a" * 8, b"good", size=4)) + encode_frame(Frame(kind))
    found = runs(memoryview(bytearray(data)), ME)
    assert next(found).frames == 1
    with pytest.raises(ProtocolError, match=RelayDrop.MALFORMED):
        next(found)


def test_an_oversized_frame_is_rejected_as_soon_as_its_header_arrives() -> None:
    head = encode_frame(Frame(Kind.DATAGRAMS, ME, bytes(MAX_DATA), size=1400))
    assert len(list(FrameReader().feed(head))) == 1
    with pytest.raises(ProtocolError):
        list(FrameReader().feed(encode_frame(Frame(Kind.DATAGRAMS, ME, bytes(MAX_DATA + 1), size=1400))[:16]))
