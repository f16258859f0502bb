"""The relay's wire protocol over TCP. No I/O.

    relay:   MAGIC 8 | nonce 32                          the challenge
    client:  MAGIC 8 | purpose 1 | room 32 | member 8 | receiver 8 | call 16 | signature 64
    then frames both ways, if the purpose is MEMBER:
             kind 1 | lane 1 | size 2 | length 4 | member 8 | data

A room is the group of clients (members) of one network. Its ID is an Ed25519 public key whose private key is derived
from the token, so only members can join. All data is encrypted end to end: the relay sees only rooms, member IDs, sizes
and times. A member ID is derived from the peer ID and the token, and reveals neither.

A DATAGRAMS frame holds one or more datagrams of `size` bytes; the last may be shorter. `lane` identifies the receiving
service. `member` is the receiver in a frame to the relay, and the sender in a frame from the relay.

For a stream, each of the two members opens an extra connection to the relay. The caller connects with the purpose CALL,
the receiver's ID and a random `call`. The relay sends the receiver a CALLED frame with the caller's ID and `call` as
data. The receiver connects with the purpose ANSWER and the same `call`. The relay then copies bytes between the two
connections, and forwards a half-close.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop

MAGIC = b"kairoom1"
NONCE = 32  # bytes of the nonce in a challenge
CALL = 16  # bytes of a call's ID
CHALLENGE_SIZE = len(MAGIC) + NONCE

MAX_DATA = 1 << 16
"""Maximum data bytes per frame: the size of a batch of datagrams from the kernel. Bounds the relay's memory per member.
"""

_HELLO = struct.Struct("!8sB32s8s8s16s64s")
HELLO_SIZE = _HELLO.size
HEAD = struct.Struct("!BBHI8s")
"""The frame header: kind, lane, size, length, member. The relay reads and modifies it in place."""

_LABEL = b"kairos relay 1"


class Purpose(IntEnum):
    """The purpose of a client's connection to a relay."""

    MEMBER = 1  # to send and receive frames
    CALL = 2  # to open a stream to the member that the hello names
    ANSWER = 3  # to accept a stream


class Kind(IntEnum):
    """The type of a frame in the relay protocol."""

    DATAGRAMS = 1
    HERE = 2  # from the relay: this member is in the room
    GONE = 3  # from the relay: this member has left the room
    CALLED = 4  # from the relay: this member opens a stream; the data is `call`
    PING = 5  # either direction; answered by a PONG with the same data
    PONG = 6


@dataclass(frozen=True, slots=True)
class Hello:
    """A client's first message to a relay. For a stream, `receiver` is the target client and `call` the stream ID."""

    purpose: Purpose
    room: bytes
    member: bytes
    receiver: bytes = bytes(8)
    call: bytes = bytes(CALL)


@dataclass(frozen=True, slots=True)
class Frame:
    """A frame of the relay protocol. `size` is the size of each datagram in `data` except the last."""

    kind: Kind
    member: bytes = bytes(8)
    data: bytes = b""
    lane: int = 0
    size: int = 0


def encode_hello(hello: Hello, nonce: bytes, key: Ed25519PrivateKey) -> bytes:
    """Encode a client's hello message. The message signs the relay's challenge with the network's private key."""
    fields = (MAGIC, hello.purpose, hello.room, hello.member, hello.receiver, hello.call)
    unsigned = _HELLO.pack(*fields, bytes(64))[:-64]
    return unsigned + key.sign(_LABEL + nonce + unsigned)


def decode_hello(data: bytes, nonce: bytes) -> Hello:
    """Decode a client's hello message (HELLO_SIZE bytes). Raises ProtocolError (relay_malformed, relay_stranger)."""
    magic, purpose, room, member, receiver, call, signature = _HELLO.unpack(data)
    if magic != MAGIC or purpose not in set(Purpose):
        raise ProtocolError(RelayDrop.MALFORMED, "hello")
    try:
        Ed25519PublicKey.from_public_bytes(room).verify(signature, _LABEL + nonce + data[:-64])
    except (InvalidSignature, ValueError) as error:
        raise ProtocolError(RelayDrop.STRANGER) from error
    return Hello(Purpose(purpose), room, member, receiver, call)


def encode_frame(frame: Frame) -> bytes:
    return HEAD.pack(frame.kind, frame.lane, frame.size, len(frame.data), frame.member) + frame.data


class FrameReader:
    """Splits a byte stream into frames. It buffers at most one incomplete frame."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Frame]:
        """Add received bytes, and yield the completed frames. Raises ProtocolError (relay_malformed)."""
        buffer = self._buffer
        at = 0
        buffer += data
        while len(buffer) - at >= HEAD.size:
            kind, lane, size, length, member = HEAD.unpack_from(buffer, at)
            if kind not in _KINDS or length > MAX_DATA or (kind == Kind.DATAGRAMS and not size):
                raise ProtocolError(RelayDrop.MALFORMED, "frame")
            end = at + HEAD.size + length
            if len(buffer) < end:
                break
            yield Frame(Kind(kind), member, bytes(memoryview(buffer)[at + HEAD.size : end]), lane, size)
            at = end
        del buffer[:at]


_KINDS = frozenset(Kind)
