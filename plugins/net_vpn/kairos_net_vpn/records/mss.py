"""MSS clamping: lowers the maximum segment size that TCP connections through the tunnel agree on. No I/O.

- `clamp`, for connections that the tunnel forwards, to fit its MTU. Both hosts may be in networks with a larger
  MTU, and many networks filter the ICMP message that reports the smaller one (RFC 1191).
- `fit_one_send`, for all connections, by a few bytes, so that their longest GSO packets fit one send once sealed.
  Two sends for each take 1.7 times as long.

Sources: RFC 9293, 3.7.1; RFC 1624 for the checksum.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from kairos_net_vpn.records.vnet import IPV4_HEADER, IPV6_HEADER, NEEDS_CSUM, TCP, TCP_HEADER, VNET_HEADER

_SYN = 0x02

# Kinds of TCP options, and the length of the MSS option (RFC 9293).
_END = 0
_NOP = 1
_MSS = 2
_MSS_SIZE = 4

_FRAGMENT = 0x1FFF

MAX_SYN_FRAME = VNET_HEADER + IPV6_HEADER + 60
"""Maximum bytes of a frame with a SYN and no data; a TCP header has at most 60."""
MAX_ONE_SEND = 64600
"""Bytes of the longest super-packet that fits one send (65507 bytes) in datagrams of 1232 bytes and more, with 16 bytes
of header each."""
_MAX_PAYLOAD = 65535 - IPV4_HEADER - TCP_HEADER
"""Maximum TCP payload of a super-packet, in whole segments; Linux reserves a few hundred more bytes for headers."""
_TIMESTAMPS = 12
"""Bytes of the TCP timestamp option in each segment."""
_MAX_REDUCTION = 64
"""Maximum bytes by which `fit_one_send` lowers an MSS. Each byte costs 0.1 % of the throughput."""


def clamp(frame: memoryview, mtu: int) -> None:
    """Lower the MSS option of a TCP SYN to what an MTU allows, in place, and correct the checksum.

    Other frames do not change. The caller has checked that the IP header is whole. Takes 0.3 us for a frame without
    SYN.
    """
    _lower(frame, lambda _, ip_header: mtu - ip_header - TCP_HEADER)


def fit_one_send(frame: memoryview) -> None:
    """Lower the MSS of a TCP SYN in place, so that one system call can send any GSO packet of the connection.

    Other frames do not change.
    """
    if len(frame) >= VNET_HEADER + IPV6_HEADER and frame[VNET_HEADER] >> 4 in (4, 6):
        _lower(frame, _fitting)


@lru_cache(maxsize=256)
def _fitting(mss: int, ip_header: int) -> int:
    """Reduce `mss` until a GSO packet of full TCP segments fits into MAX_ONE_SEND bytes, and return the result.

    Returns `mss` if no nearby value fits, which is always the case below 970 bytes.
    """
    headers = VNET_HEADER + ip_header + TCP_HEADER + _TIMESTAMPS
    for size in range(mss, max(mss - _MAX_REDUCTION, 2 * _TIMESTAMPS), -1):
        segment = size - _TIMESTAMPS
        if headers + _MAX_PAYLOAD // segment * segment <= MAX_ONE_SEND:
            return size
    return mss


def _lower(frame: memoryview, limit_of: Callable[[int, int], int]) -> None:
    """Lower the MSS option of a TCP SYN to the limit that `limit_of(mss, IP header length)` returns."""
    packet = frame[VNET_HEADER:]
    at = _tcp(packet)
    if at is None or not packet[at + 13] & _SYN:
        return
    option = _option(packet, at)
    if option is None:
        return
    old = int.from_bytes(packet[option + 2 : option + 4])
    limit = limit_of(old, IPV4_HEADER if packet[0] >> 4 == 4 else IPV6_HEADER)
    if old <= limit:
        return
    packet[option + 2 : option + 4] = limit.to_bytes(2)
    if not frame[0] & NEEDS_CSUM:  # else the field holds the sum of the pseudo-header only
        _correct_checksum(packet, at, (old, limit), is_odd=bool((option - at) & 1))


def _tcp(packet: memoryview) -> int | None:
    """Return the offset of a packet's TCP header, or None if it has no complete one."""
    if packet[0] >> 4 == 4:
        at = (packet[0] & 15) * 4
        protocol = packet[9]
        if int.from_bytes(packet[6:8]) & _FRAGMENT:
            return None
    else:
        at = IPV6_HEADER
        protocol = packet[6]
    return at if protocol == TCP and at >= IPV4_HEADER and len(packet) >= at + TCP_HEADER else None


def _option(packet: memoryview, at: int) -> int | None:
    """Return the offset of the MSS option in a TCP header, or None if there is none."""
    end = min(len(packet), at + (packet[at + 12] >> 4) * 4)
    here = at + TCP_HEADER
    while here + _MSS_SIZE <= end:
        kind = packet[here]
        size = packet[here + 1]
        if kind == _MSS and size == _MSS_SIZE:
            return here
        if kind == _END or (kind != _NOP and size < 2):
            return None
        here += 1 if kind == _NOP else size
    return None


def _correct_checksum(packet: memoryview, at: int, change: tuple[int, int], *, is_odd: bool) -> None:
    """Correct the checksum for an MSS that changed: HC' = ~(~HC + ~m + m').

    `is_odd` says that the MSS begins at an odd byte: then both of its bytes are swapped in the sum.
    """
    old, new = (int.from_bytes(value.to_bytes(2), "little" if is_odd else "big") for value in change)
    total = (int.from_bytes(packet[at + 16 : at + 18]) ^ 0xFFFF) + (old ^ 0xFFFF) + new
    total = (total & 0xFFFF) + (total >> 16)
    total = (total & 0xFFFF) + (total >> 16)
    packet[at + 16 : at + 18] = (total ^ 0xFFFF).to_bytes(2)
