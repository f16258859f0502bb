"""The datagram formats of reliable UDP. Each starts with `2 | type | id 16`; all numbers are big endian.

    OPEN     (nothing)                                     requests an ID: the first half is the client's, the rest 0
    PROOF    (nothing)                                     answers with the full ID
    DATA     serial 8 | number 8 | bytes                   a segment; each transmission has a new serial number
    ACK      latest 8 | expected 8 | limit 8 | arrived     the received segments, and the receive window
    PING     serial 8                                      requests an ACK
    END      (nothing)                                     the connection is closed or unknown

Gossip datagrams start with 1, DHT datagrams with `d`.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import IntEnum

from kairos_core import MAX_DATAGRAM, Drop, ProtocolError

KIND = 2
"""The first byte of every reliable UDP datagram."""

ID = 16
"""Bytes of a connection ID. Without the ID, an attacker cannot close a connection or inject data."""

_BY_OPENER = 0x80
"""A flag in the type that the client sets. A node that connects to itself has both ends at one address."""

_HEAD = struct.Struct(f"!BB{ID}s")
_SEGMENT = struct.Struct("!QQ")
_ACKNOWLEDGEMENT = struct.Struct("!QQQ")
_PING = struct.Struct("!Q")

SEGMENT_SIZE = MAX_DATAGRAM - _HEAD.size - _SEGMENT.size
"""Maximum bytes of stream data in one datagram."""


class Type(IntEnum):
    """The type of a reliable UDP datagram."""

    OPEN = 0
    PROOF = 1
    DATA = 2
    ACK = 3
    PING = 4
    END = 5


@dataclass(frozen=True, slots=True)
class Head:
    """The header of a reliable UDP datagram."""

    type: Type
    id: bytes
    by_opener: bool

    def encode(self) -> bytes:
        """Encode the header. For a datagram type that has no body, the header is the whole datagram."""
        return _HEAD.pack(KIND, self.type | (_BY_OPENER if self.by_opener else 0), self.id)


@dataclass(frozen=True, slots=True)
class Segment:
    """A numbered piece of the byte stream, sent in one reliable UDP datagram."""

    serial: int
    """Counts the datagrams of one end. A retransmitted segment gets a new serial number (RFC 9002, 4.2)."""
    number: int
    """The segment's place in the stream; the first is 0."""
    data: bytes

    def encode(self) -> bytes:
        return _SEGMENT.pack(self.serial, self.number) + self.data


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """An ACK message, which tells the sender the received segments and the receive window."""

    latest: int
    """The highest serial number received."""
    expected: int
    """The first segment that is missing."""
    limit: int
    """The first segment beyond the receive window."""
    arrived: int
    """Bit n is set if segment `expected + n` was received."""

    def encode(self) -> bytes:
        arrived = self.arrived.to_bytes((self.arrived.bit_length() + 7) // 8, "little")
        return _ACKNOWLEDGEMENT.pack(self.latest, self.expected, self.limit) + arrived


def encode_ping(serial: int) -> bytes:
    """Return the encoded body of a PING datagram."""
    return _PING.pack(serial)


def decode_head(datagram: bytes) -> tuple[Head, bytes]:
    """Split a datagram into header and body. Raises ProtocolError (truncated, unknown_kind)."""
    if len(datagram) < _HEAD.size:
        raise ProtocolError(Drop.TRUNCATED, "a reliable UDP datagram")
    _, flags, name = _HEAD.unpack_from(datagram)
    try:
        return Head(Type(flags & ~_BY_OPENER), name, bool(flags & _BY_OPENER)), datagram[_HEAD.size :]
    except ValueError:
        raise ProtocolError(Drop.UNKNOWN_KIND, f"unknown reliable UDP datagram type {flags}") from None


def decode_body(kind: Type, body: bytes) -> Segment | Acknowledgement | int:
    """Decode the body of a DATA, ACK or PING datagram. Raises ProtocolError (truncated)."""
    try:
        if kind is Type.DATA:
            serial, number = _SEGMENT.unpack_from(body)
            return Segment(serial, number, body[_SEGMENT.size :])
        if kind is Type.ACK:
            latest, expected, limit = _ACKNOWLEDGEMENT.unpack_from(body)
            return Acknowledgement(latest, expected, limit, int.from_bytes(body[_ACKNOWLEDGEMENT.size :], "little"))
        (serial,) = _PING.unpack_from(body)
    except struct.error:
        raise ProtocolError(Drop.TRUNCATED, "a reliable UDP datagram") from None
    return int(serial)
