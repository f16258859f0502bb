"""Handles TUN frames (an IP packet after a virtio header), and implements segmentation offload in software. No I/O.

    struct virtio_net_hdr (linux/virtio_net.h), 10 bytes, little endian
    0 flags u8 | 1 gso_type u8 | 2 hdr_len u16 | 4 gso_size u16 | 6 csum_start u16 | 8 csum_offset u16

A *frame* is a virtio header and an IP packet. A frame with a `gso_type` is a *GSO packet*: one TCP or UDP header, and
the payload of several packets of `gso_size` bytes each. With NEEDS_CSUM the checksum field holds only the sum of the
pseudo-header. `csum_start` counts from the IP header. A reader must not rely on `hdr_len`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from kairos_net_vpn.records.drops import Refused, VpnDrop

VNET_HEADER = 10
NEEDS_CSUM = 1

# VIRTIO_NET_HDR_GSO_* in linux/virtio_net.h.
GSO_NONE = 0
GSO_TCPV4 = 1
GSO_TCPV6 = 4
GSO_UDP_L4 = 5
GSO_ECN = 0x80

MAX_FRAME = VNET_HEADER + 65535
NO_OFFLOADS = bytes(VNET_HEADER)
"""The virtio header of a packet that needs no offload: its checksum is complete, and it is not a super-packet."""

PLAIN_IPV4 = 0x45
"""The first byte of an IPv4 packet without options."""

# IP protocol numbers.
TCP = 6
UDP = 17

# The sizes of headers without options, in bytes.
IPV4_HEADER = 20
IPV6_HEADER = 40
TCP_HEADER = 20
UDP_HEADER = 8

# The offset of the checksum in each header.
_TCP_CSUM = 16
_UDP_CSUM = 6

# TCP flags.
_FIN_PSH = 0x09
_CWR = 0x80

_GSO_CHECKSUMS = {
    (4, GSO_TCPV4): (TCP, TCP_HEADER, _TCP_CSUM),
    (4, GSO_TCPV4 | GSO_ECN): (TCP, TCP_HEADER, _TCP_CSUM),
    (6, GSO_TCPV6): (TCP, TCP_HEADER, _TCP_CSUM),
    (6, GSO_TCPV6 | GSO_ECN): (TCP, TCP_HEADER, _TCP_CSUM),
    (4, GSO_UDP_L4): (UDP, UDP_HEADER, _UDP_CSUM),
    (6, GSO_UDP_L4): (UDP, UDP_HEADER, _UDP_CSUM),
}
"""By IP version and `gso_type`: the protocol, the minimum size of its header, and the offset of its checksum."""

VNET_FIELDS = struct.Struct("<BBHHHH")


def header_size(packet: bytes | memoryview) -> int:
    """Return the bytes of a packet's IP header without options or extension headers (RFC 791, RFC 8200).

    Raises Refused (not_ip) for a version other than 4 and 6.
    """
    version = packet[0] >> 4 if packet else 0
    if version == 4:
        return IPV4_HEADER
    if version == 6:
        return IPV6_HEADER
    raise Refused(VpnDrop.NOT_IP)


def check_super(frame: memoryview) -> int:
    """Validate all headers of a GSO packet, and return their total size, including the virtio header.

    The headers are untrusted input from a peer. Raises Refused (malformed).
    """
    if not VNET_HEADER + IPV4_HEADER <= len(frame) <= MAX_FRAME:
        raise Refused(VpnDrop.MALFORMED)
    flags, kind, _, gso_size, start, offset = VNET_FIELDS.unpack_from(frame)
    protocol, least, checksum = _GSO_CHECKSUMS.get((frame[VNET_HEADER] >> 4, kind), (0, 0, 0))
    at = VNET_HEADER + start
    if not protocol or not flags & NEEDS_CSUM or not gso_size or offset != checksum or len(frame) < at + least:
        raise Refused(VpnDrop.MALFORMED)
    header: int = at + (UDP_HEADER if protocol == UDP else (frame[at + 12] >> 4) * 4)
    if not at + least <= header < len(frame) or not _has_transport_at(frame, protocol, start):
        raise Refused(VpnDrop.MALFORMED)
    return header


def _has_transport_at(frame: memoryview, protocol: int, start: int) -> bool:
    """Return True if the IP header ends at offset `start` and announces the given transport protocol."""
    if frame[VNET_HEADER] >> 4 == 4:
        return start == (frame[VNET_HEADER] & 15) * 4 >= IPV4_HEADER and frame[VNET_HEADER + 9] == protocol
    # IPv6 extension headers are not parsed here: the kernel does that itself
    return start > IPV6_HEADER or (start == IPV6_HEADER and frame[VNET_HEADER + 6] == protocol)


def check_offloads(frame: memoryview) -> None:
    """Check that the offloads requested in a peer's frame can change only the IP payload, not the IP header.

    Otherwise the kernel could write a checksum over the addresses that `admission` has checked. The caller has checked
    that the IP header is whole. Raises Refused (malformed).
    """
    if frame[1] != GSO_NONE:
        check_super(frame)
    elif frame[0] & NEEDS_CSUM:
        _, _, _, _, start, offset = VNET_FIELDS.unpack_from(frame)
        first = frame[VNET_HEADER]
        least = max((first & 15) * 4, IPV4_HEADER) if first >> 4 == 4 else IPV6_HEADER
        if start < least or VNET_HEADER + start + offset + 2 > len(frame):
            raise Refused(VpnDrop.MALFORMED)


def correct_headers(frame: memoryview, offset: int, *, is_last: bool) -> None:
    """Correct the headers of a partly received GSO packet, so that they describe only the received payload.

    That payload started at byte `offset` of the original payload.

    Writes length, IPv4 identification and checksum, TCP sequence number and flags, and the sum of the pseudo-header in
    place. A segment that fits one packet becomes an ordinary packet. Raises Refused (malformed).
    """
    header = check_super(frame)
    _, kind, _, gso_size, start, csum_offset = VNET_FIELDS.unpack_from(frame)
    if kind == GSO_UDP_L4:
        frame[VNET_HEADER + start + 4 : VNET_HEADER + start + 6] = (len(frame) - VNET_HEADER - start).to_bytes(2)
    else:
        _correct_tcp(frame, VNET_HEADER + start, offset, is_last=is_last)
    if len(frame) - header <= gso_size:
        frame[1] = GSO_NONE
        frame[4:6] = b"\0\0"
    frame[2:4] = (header - VNET_HEADER).to_bytes(2, "little")
    _correct_ip(frame, offset // gso_size)
    at = VNET_HEADER + start + csum_offset
    frame[at : at + 2] = _pseudo_sum(frame, VNET_HEADER + start, kind).to_bytes(2)


def _correct_tcp(frame: memoryview, at: int, offset: int, *, is_last: bool) -> None:
    sequence = (int.from_bytes(frame[at + 4 : at + 8]) + offset) & 0xFFFFFFFF
    frame[at + 4 : at + 8] = sequence.to_bytes(4)
    if not is_last:
        frame[at + 13] &= ~_FIN_PSH & 0xFF
    if offset:  # only the first segment carries the CWR flag (RFC 3168, 6.1.2)
        frame[at + 13] &= ~_CWR & 0xFF
        frame[1] &= ~GSO_ECN & 0xFF


def _correct_ip(frame: memoryview, packets_before: int) -> None:
    if frame[VNET_HEADER] >> 4 == 6:
        frame[14:16] = (len(frame) - VNET_HEADER - IPV6_HEADER).to_bytes(2)
        return
    header = frame[VNET_HEADER : VNET_HEADER + (frame[VNET_HEADER] & 15) * 4]
    header[2:4] = (len(frame) - VNET_HEADER).to_bytes(2)
    header[4:6] = ((int.from_bytes(header[4:6]) + packets_before) & 0xFFFF).to_bytes(2)
    header[10:12] = b"\0\0"
    header[10:12] = (ones_complement_sum(header) ^ 0xFFFF).to_bytes(2)


def _pseudo_sum(frame: memoryview, at: int, kind: int) -> int:
    """Return the checksum of the TCP or UDP pseudo-header.

    The checksum field holds this value until checksum offload completes it.

    Source: RFC 9293, 3.1; RFC 8200, 8.1.
    """
    addresses = frame[18:50] if frame[VNET_HEADER] >> 4 == 6 else frame[22:30]
    protocol = UDP if kind == GSO_UDP_L4 else TCP
    return ones_complement_sum(bytes(addresses) + (len(frame) - at).to_bytes(4) + protocol.to_bytes(4))


def ones_complement_sum(data: bytes | memoryview) -> int:
    """Return the ones' complement sum of 16-bit words (RFC 1071).

    That is the data as one number, modulo 65535; but 65535 in place of 0, unless all data is zero.
    """
    number = int.from_bytes(data) << (8 * (len(data) & 1))
    return number % 0xFFFF or (0xFFFF if number else 0)


def complete_checksum(frame: memoryview) -> memoryview:
    """Complete the checksum of a frame that is not a GSO packet, in place, and return its packet.

    Raises Refused (malformed).
    """
    flags, _, _, _, start, offset = VNET_FIELDS.unpack_from(frame)
    packet = frame[VNET_HEADER:]
    if flags & NEEDS_CSUM:
        at = start + offset
        if at + 2 > len(packet):
            raise Refused(VpnDrop.MALFORMED)
        checksum = ones_complement_sum(packet[start:]) ^ 0xFFFF
        packet[at : at + 2] = (checksum or 0xFFFF).to_bytes(2)
        frame[0] &= ~NEEDS_CSUM & 0xFF
    return packet


def segment(frame: memoryview) -> Iterator[memoryview]:
    """Split a frame into IP packets with complete checksums, and yield them (segmentation offload in software).

    The packets of a GSO packet are copies; any other packet is completed in place. Raises Refused (malformed).
    """
    if frame[1] == GSO_NONE:
        yield complete_checksum(frame)
        return
    header = check_super(frame)
    gso_size = int.from_bytes(frame[4:6], "little")
    size = len(frame) - header
    if size > gso_size * MAX_GSO_PACKETS:
        raise Refused(VpnDrop.MALFORMED)
    for offset in range(0, size, gso_size):
        part = memoryview(bytearray(frame[:header]) + frame[header + offset : header + offset + gso_size])
        correct_headers(part, offset, is_last=offset + gso_size >= size)
        yield complete_checksum(part)


MAX_GSO_PACKETS = 2048
"""Maximum packets in one super-packet: 64 KiB in packets of 32 bytes. Bounds the work that a peer can cause with one
frame."""
