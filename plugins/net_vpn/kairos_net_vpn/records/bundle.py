"""Packs many small frames into one datagram (a bundle), and merges a UDP flow's packets into a GSO packet. No I/O.

The frames are those queued at the TUN device at one moment. Packets of one flow stay in order. Packets of different
flows may be reordered, as in any network. So a flow's packets are merged even if several flows are interleaved, and
the receiver hands each flow to its kernel in one call.

A bundle is a sequence of entries [u16 length, little endian][frame]. An entry of length 0 ends it; zeros follow. It is
the plaintext of a PACKETS group.

Waiting once for more TCP acknowledgements, and bundling them without sorting by flow, gains 10 %.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator

from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.vnet import (
    GSO_NONE,
    GSO_UDP_L4,
    IPV4_HEADER,
    MAX_FRAME,
    NEEDS_CSUM,
    PLAIN_IPV4,
    TCP,
    UDP,
    UDP_HEADER,
    VNET_FIELDS,
    VNET_HEADER,
)

_LENGTH = struct.Struct("<H")
_FLOW_FIELDS = struct.Struct("<12s4x4s2x12s")
"""The header fields that all frames of one UDP flow over IPv4 share: all but lengths, identification and checksums."""
_HOST_FIELDS = struct.Struct("<10xB8xB6x4s")
"""The fields of an IPv4 frame that identify its host: version and header length, protocol, destination."""
_FLOW_SIZE = VNET_HEADER + IPV4_HEADER + UDP_HEADER
_GROWING_FIELDS = struct.Struct(">2xH6xH12xHH")
"""The fields that grow when UDP packets are merged: IPv4 length and checksum, UDP length and sum of the
pseudo-header."""
_DF = b"\x40\0"
_MERGEABLE = bytes((NEEDS_CSUM, GSO_NONE))

_PADDING_DIVISOR = 4
"""A bundle that is not the last is padded with zeros if less than 1 / _PADDING_DIVISOR of it is free, because one
system call can only carry datagrams of equal size. Raising it saves up to a quarter of the bytes in a burst of large
packets."""

type FlowRun = list[memoryview]
"""Consecutive frames of one UDP flow, all of one size but the last, which may be shorter; or any single frame."""

MAX_MERGED = 64
"""Maximum packets in one UDP super-packet. Every kernel with UDP segmentation offload accepts this many
(UDP_MAX_SEGMENTS in linux/udp.h before 6.9)."""


def bundle(runs: Iterable[FlowRun], room: int) -> Iterator[bytes]:
    """Pack frames into datagram payloads of at most `room` bytes. A frame larger than `room` is packed alone.

    The packets of a run are merged into GSO packets. That loses their IPv4 identification, which has no meaning in a
    packet that may not be fragmented (RFC 6864).
    """
    entries: list[bytes | bytearray | memoryview] = []
    left = room
    for run in runs:
        at = 0
        size = len(run[0]) + _LENGTH.size
        while at < len(run):
            if size > left and entries:
                if 0 < left * _PADDING_DIVISOR < room:
                    entries.append(bytes(left))
                yield b"".join(entries)
                entries = []
                left = room
            if len(run) == 1:
                merged: memoryview | bytearray = run[0]
            else:
                most = 1 + max(0, left - size) // (size - _LENGTH.size - _FLOW_SIZE)
                merged = merge(run[at : at + most])
                at += most - 1
            at += 1
            entries += (_LENGTH.pack(len(merged)), merged)
            left -= len(merged) + _LENGTH.size
    if entries:
        yield b"".join(entries)


def bundle_tcp(frames: Iterable[memoryview], room: int) -> bytes | None:
    """Pack a few IPv4 TCP frames for one host into one datagram. This is the fast path for acknowledgements.

    Returns None for other frames, or when they do not fit `room` bytes: then `find_runs` and `bundle` are needed.
    """
    entries: list[bytes | memoryview] = []
    host = None
    for frame in frames:
        size = len(frame)
        if size < _FLOW_SIZE:
            return None
        found = _HOST_FIELDS.unpack_from(frame)
        if found != host:
            if host is not None or found[0] != PLAIN_IPV4 or found[1] != TCP:
                return None
            host = found
        entries += (_LENGTH.pack(size), frame)
        room -= 2 + size
    return b"".join(entries) if room >= 0 else None


def unbundle(plain: memoryview, frames: list[memoryview]) -> None:
    """Split a datagram payload into frames and append them to `frames`. Raises Refused (malformed) at a bad one."""
    at = 0
    end = len(plain)
    unpack = _LENGTH.unpack_from
    while at < end - 1:
        size = unpack(plain, at)[0]
        if not size:  # padding follows
            return
        start = at + 2
        at = start + size
        if at > end or size <= VNET_HEADER:
            raise Refused(VpnDrop.MALFORMED)
        frames.append(plain[start:at])
    if at < end and plain[at]:
        raise Refused(VpnDrop.MALFORMED)


def find_runs(frames: Iterable[memoryview]) -> list[FlowRun]:
    """Group frames by UDP flow, and return the groups in the order in which their first frames appear."""
    runs: list[FlowRun] = []
    open_runs: dict[tuple[bytes, ...], FlowRun] = {}
    for frame in frames:
        run = [frame]
        if len(frame) > _FLOW_SIZE:
            flow = _FLOW_FIELDS.unpack_from(frame)
            before = open_runs.get(flow)
            if before is not None and len(before[-1]) == len(before[0]) >= len(frame):
                before.append(frame)
                continue
            if before is not None or _can_merge(flow):
                open_runs[flow] = run
        runs.append(run)
    return runs


def _can_merge(flow: tuple[bytes, ...]) -> bool:
    ip = flow[0]
    return ip[:2] == _MERGEABLE and ip[10] == 0x45 and flow[1][3] == UDP and flow[1][:2] == _DF


def split_bulk(runs: list[FlowRun], room: int) -> tuple[list[FlowRun], list[FlowRun]]:
    """Find the UDP flow that has more than half of the frames in a burst, and separate it from the other flows.

    Returns this run in pieces that become a GSO packet each, and the other runs. A GSO packet costs both ends one
    call of the cipher, and the receiver one system call. There are no pieces if no run has more than half, or if the
    run fits one datagram: several flows in a burst would each cost a send of its own.
    """
    bulk = max(runs, key=len)
    payload = len(bulk[0]) - _FLOW_SIZE
    if 2 * len(bulk) <= sum(map(len, runs)) or len(bulk) == 1 or len(bulk) * payload <= room:
        return [], runs
    most = min(MAX_MERGED, (MAX_FRAME - _FLOW_SIZE) // payload)
    pieces = [bulk[at : at + most] for at in range(0, len(bulk), most)]
    return pieces, [run for run in runs if run is not bulk]


def merge(run: FlowRun) -> memoryview | bytearray:
    """Merge consecutive packets of one UDP flow into a GSO packet, and update the checksums as in RFC 1624."""
    if len(run) == 1:
        return run[0]
    first = run[0]
    merged = bytearray().join((first, *[frame[_FLOW_SIZE:] for frame in run[1:]]))
    gso_size = len(first) - _FLOW_SIZE
    grown = len(merged) - len(first)
    VNET_FIELDS.pack_into(merged, 0, NEEDS_CSUM, GSO_UDP_L4, _FLOW_SIZE - VNET_HEADER, gso_size, IPV4_HEADER, 6)
    length, ip_sum, udp_length, udp_sum = _GROWING_FIELDS.unpack_from(merged, VNET_HEADER)
    merged[12:14] = (length + grown).to_bytes(2)
    merged[20:22] = (0xFFFF - _add(0xFFFF - ip_sum, grown)).to_bytes(2)
    merged[34:38] = (udp_length + grown << 16 | _add(udp_sum, grown)).to_bytes(4)
    return merged


def _add(one: int, other: int) -> int:
    """Add two 16-bit numbers in ones' complement."""
    total = one + other
    return (total & 0xFFFF) + (total >> 16)
