"""The datagrams of pipes. Each begins with `2 | type | id 16`; all numbers are big endian.

    OPEN     (nothing)                                     asks for an id: the first half is the opener's, the rest 0
    PROOF    (nothing)                                     answers with the whole id
    DATA     serial 8 | number 8 | bytes                   a segment; each sending of it has a serial number of its own
    ACK      latest 8 | expected 8 | limit 8 | arrived     what has come, and what may be sent
    PING     serial 8                                      asks for an ACK
    END      (nothing)                                     there is no such pipe, or not any more

The gossip's datagrams begin with 1, those of a DHT with `d`.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum

from kairos_core import MAX_DATAGRAM, Drop, ProtocolError

KIND = 2
"""The first byte of all datagrams of pipes."""

ID = 16
"""Bytes of an id. Who does not know it cannot end a pipe, nor put bytes into it."""

_BY_OPENER = 0x80
"""Set in the type by the side that opened the pipe: a node that calls itself has both sides at one address."""

_HEAD = struct.Struct(f"!BB{ID}s")
_SEGMENT = struct.Struct("!QQ")
_ACKNOWLEDGEMENT = struct.Struct("!QQQ")
_PING = struct.Struct("!Q")

SEGMENT_SIZE = MAX_DATAGRAM - _HEAD.size - _SEGMENT.size
"""Bytes of the stream in one datagram."""


class Type(IntEnum):
    """The type of a pipe's datagram."""

    OPEN, PROOF, DATA, ACK, PING, END = range(6)


@dataclass(frozen=True, slots=True)
class Head:
    """The beginning of each datagram."""

    type: Type
    id: bytes
    by_opener: bool

    def encode(self) -> bytes:
        """Return the bytes, which are a whole datagram for the types without a body."""
        return _HEAD.pack(KIND, self.type | (_BY_OPENER if self.by_opener else 0), self.id)


@dataclass(frozen=True, slots=True)
class Segment:
    """A piece of the stream."""

    serial: int
    """Counts the datagrams of one side: a segment that is sent again has a new one (RFC 9002, 4.2)."""
    number: int
    """The segment's place in the stream; the first is 0."""
    data: bytes

    def encode(self) -> bytes:
        return _SEGMENT.pack(self.serial, self.number) + self.data


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """Tells the sender which segments the receiver has got."""

    latest: int
    """The highest serial number that came."""
    expected: int
    """The first segment that is missing."""
    limit: int
    """The first segment for which there is no room yet."""
    arrived: int
    """Bit n says that segment `expected + n` has come."""

    def encode(self) -> bytes:
        arrived = self.arrived.to_bytes((self.arrived.bit_length() + 7) // 8, "little")
        return _ACKNOWLEDGEMENT.pack(self.latest, self.expected, self.limit) + arrived


def encode_ping(serial: int) -> bytes:
    """Return the body of a PING."""
    return _PING.pack(serial)


def decode_head(datagram: bytes) -> tuple[Head, bytes]:
    """Return the head of a datagram and its body. Raises ProtocolError (truncated, unknown_kind)."""
    if len(datagram) < _HEAD.size:
        raise ProtocolError(Drop.TRUNCATED, "a datagram of a pipe")
    _, flags, name = _HEAD.unpack_from(datagram)
    try:
        return Head(Type(flags & ~_BY_OPENER), name, bool(flags & _BY_OPENER)), datagram[_HEAD.size :]
    except ValueError:
        raise ProtocolError(Drop.UNKNOWN_KIND, f"a datagram of a pipe, {flags}") from None


def decode_body(kind: Type, body: bytes) -> Segment | Acknowledgement | int:
    """Return what a DATA, an ACK or a PING says. Raises ProtocolError (truncated)."""
    try:
        if kind is Type.DATA:
            serial, number = _SEGMENT.unpack_from(body)
            return Segment(serial, number, body[_SEGMENT.size :])
        if kind is Type.ACK:
            latest, expected, limit = _ACKNOWLEDGEMENT.unpack_from(body)
            return Acknowledgement(latest, expected, limit, int.from_bytes(body[_ACKNOWLEDGEMENT.size :], "little"))
        (serial,) = _PING.unpack_from(body)
    except struct.error:
        raise ProtocolError(Drop.TRUNCATED, "a datagram of a pipe") from None
    return int(serial)
