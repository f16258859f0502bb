"""Builds the 16-byte headers of encrypted datagrams. The package's docstring describes the format. No I/O."""

from __future__ import annotations

import struct
from functools import lru_cache

from kairos_net_vpn.records.datagrams import HEADER_SIZE, MAX_DATAGRAMS, TAG
from kairos_net_vpn.records.drops import Refused, VpnDrop

# The kinds of records.
PACKETS = 0
SUPER = 1
REPORT = 2
CONTROL = 3

# The bits of a header's `kind` byte.
KIND = 0x03
LAST = 0x40  # the record's last group
CHACHA = 0x80  # sealed with ChaCha20-Poly1305 instead of AES-GCM

MIN_INDEX = 256
SINGLE_OVERHEAD = HEADER_SIZE + 2 + TAG
"""Bytes added to a frame that is sent in its own datagram: header, entry length and tag."""
MAX_GROUPS = 255
MAX_COUNTER = (1 << 48) - MAX_GROUPS
"""Upper bound of a session's counters. At a million groups per second they last nine years."""

HEADER = struct.Struct("<IBBBBHIH")
NONCE_FIELDS = struct.Struct("<BBBBHQ")
REPORT_BODY = struct.Struct("<II")
_COLUMN = [bytes([value]) * MAX_DATAGRAMS for value in range(256)]


@lru_cache(maxsize=4096)
def _columns(members: int, count: int, group: int) -> tuple[bytes, bytes, bytes, int]:
    """Return the header fields that differ between consecutive datagrams.

    Also returns the index of the datagram with which the last encrypted chunk starts.
    """
    last = (count - 1) // members * members
    sizes = bytes([members]) * last + bytes([count - last]) * (count - last)
    groups = bytes((group + i // members) & 0xFF for i in range(count))
    return sizes, bytes(i % members for i in range(count)), groups, last


def build_headers(head: bytes | bytearray, members: int, count: int, *, is_last: bool) -> bytearray:
    """Return the headers for `count` consecutive datagrams, derived from the first header, `head`.

    `is_last` says that the record ends with these datagrams. Writes one byte column at a time, in 1 us.
    """
    headers = bytearray(head) * count
    headers[5::16], headers[6::16], headers[7::16], last = _columns(members, count, head[7])
    if is_last:
        headers[HEADER_SIZE * last + 4 :: 16] = _COLUMN[head[4] | LAST][: count - last]
    return headers


def read_report(plain: memoryview) -> tuple[int, int]:
    """Parse a loss report into counts of lost encrypted chunks and received datagrams. Raises Refused (malformed)."""
    if len(plain) < REPORT_BODY.size:
        raise Refused(VpnDrop.MALFORMED)
    lost, arrived = REPORT_BODY.unpack_from(plain)
    return lost, arrived
