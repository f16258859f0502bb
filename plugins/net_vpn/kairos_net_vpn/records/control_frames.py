"""Control frames: the messages other than IP packets that two nodes exchange within a session. No I/O.

Each is the plaintext of a CONTROL group, so it is authenticated:

    PING     [1][token 8][padding]            asks for a PONG to its source; the padding makes it a path MTU probe
    PONG     [2][token 8][text]               the answer: the token, and the endpoint that the PING came from
    RELAY    [3][public key 32][u16 size][datagrams]   asks a relay to pass datagrams on to the peer with this key
    RELAYED  [4][public key 32][u16 size][datagrams]   datagrams that a relay passes on from the peer with this key
    RETRANSMIT  [5] and up to 16 times [number 6][group][u8 n][member, n times]   requests datagrams of a group again:
             `number` names its record, in the session in which the request came

Relayed datagrams have `size` bytes each (little endian); the last may be shorter. There are at most 128. They are
sealed end to end: a relay replaces the first 33 bytes, and cannot read the datagrams.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import NamedTuple

from kairos_net_vpn.records.datagrams import MAX_DATAGRAMS
from kairos_net_vpn.records.drops import Refused, VpnDrop

# The first byte of a control frame.
PING = 1
PONG = 2
RELAY = 3
RELAYED = 4
RETRANSMIT = 5

TOKEN = 8
_RELAY_HEADER = struct.Struct("<B32sH")
RELAY_HEADER = _RELAY_HEADER.size
"""Bytes before the datagrams of RELAY and RELAYED."""
MIN_PING = 80
"""Minimum bytes of a PING. A PONG is never larger than its PING, so a forged source address cannot amplify traffic."""
MAX_TEXT = MIN_PING - 1 - TOKEN
MIN_DATAGRAM = 17
"""Bytes of the smallest relayed datagram: the last datagram of a group may have a single byte after its header."""
MAX_REQUESTS = 16
"""Maximum groups in one RETRANSMIT frame."""
NUMBER = 6
"""Bytes of a record's number."""
_SINGLE_REQUEST = 1 + NUMBER + 3
"""Bytes of a RETRANSMIT for one datagram."""
MAX_RELAYED_DATAGRAMS = MAX_DATAGRAMS
"""Maximum datagrams in a RELAY or RELAYED frame, the same as in a record. Bounds the work that 64 KiB can cause, since
the receiver compares each datagram with the following ones."""


class RelayFrame(NamedTuple):
    """The body of a RELAY or RELAYED frame: the public key of the target or sender, and datagrams of `size` bytes."""

    key: bytes
    size: int
    wire: bytes


class RetransmitRequest(NamedTuple):
    """A request to resend lost datagrams. It identifies one encrypted chunk and that chunk's missing datagrams."""

    number: int
    group: int
    members: bytes


def kind_of(plain: bytes) -> int:
    """Return the type of a control frame. Raises Refused (malformed) for an unknown one."""
    if not plain or not PING <= plain[0] <= RETRANSMIT:
        raise Refused(VpnDrop.MALFORMED)
    return plain[0]


def is_data(plain: bytes) -> bool:
    """Return True if a control frame has the type RELAY or RELAYED. These carry the datagrams of other peers."""
    return plain[:1] in (b"\3", b"\4")


def encode_ping(token: bytes, size: int = MIN_PING) -> bytes:
    """Encode a PING frame that is padded to `size` bytes. The minimum size is MIN_PING."""
    return (bytes([PING]) + token).ljust(max(size, MIN_PING), b"\0")


def encode_pong(token: bytes, seen: str) -> bytes:
    return bytes([PONG]) + token + seen.encode()[:MAX_TEXT]


def token_of(plain: bytes) -> bytes:
    """Return the token that matches a PONG frame to its PING. Raises Refused (malformed)."""
    least = MIN_PING if plain[0] == PING else 1 + TOKEN
    if len(plain) < least or (plain[0] == PONG and len(plain) > MIN_PING):
        raise Refused(VpnDrop.MALFORMED)
    return plain[1 : 1 + TOKEN]


def text_of(plain: bytes) -> str:
    """Return the endpoint text in a PONG frame. The text comes from the peer and is not validated."""
    return plain[1 + TOKEN :].decode("ascii", "replace")


def encode_relay_frame(kind: int, relayed: RelayFrame) -> bytes:
    return _RELAY_HEADER.pack(kind, relayed.key, relayed.size) + relayed.wire


def decode_relay_frame(plain: bytes) -> RelayFrame:
    """Decode a RELAY or RELAYED control frame. Raises Refused (malformed)."""
    if len(plain) < RELAY_HEADER + MIN_DATAGRAM:
        raise Refused(VpnDrop.MALFORMED)
    _, key, size = _RELAY_HEADER.unpack_from(plain)
    wire = plain[RELAY_HEADER:]
    if not MIN_DATAGRAM <= size <= len(wire) <= size * MAX_RELAYED_DATAGRAMS:
        raise Refused(VpnDrop.MALFORMED)
    return RelayFrame(key, size, wire)


def encode_retransmit(requests: Sequence[RetransmitRequest]) -> bytes:
    """Encode a RETRANSMIT control frame with at most MAX_REQUESTS requests."""
    plain = bytearray([RETRANSMIT])
    for number, group, members in requests:
        plain += number.to_bytes(NUMBER, "little") + bytes((group, len(members))) + members
    return bytes(plain)


def decode_retransmit(plain: bytes) -> list[RetransmitRequest]:
    """Decode a RETRANSMIT control frame into its requests. Raises Refused (malformed)."""
    if len(plain) == _SINGLE_REQUEST and plain[-2] == 1:  # the usual case: one datagram
        return [RetransmitRequest(int.from_bytes(plain[1 : 1 + NUMBER], "little"), plain[1 + NUMBER], plain[-1:])]
    requests: list[RetransmitRequest] = []
    at = 1
    while at < len(plain):
        head = plain[at : at + NUMBER + 2]
        start = at + NUMBER + 2
        if len(head) < NUMBER + 2 or len(requests) == MAX_REQUESTS:
            raise Refused(VpnDrop.MALFORMED)
        at = start + head[-1]
        members = plain[start:at]
        if len(members) < head[-1]:
            raise Refused(VpnDrop.MALFORMED)
        requests.append(RetransmitRequest(int.from_bytes(head[:NUMBER], "little"), head[NUMBER], members))
    return requests
