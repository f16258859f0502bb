"""The invariants of every frame that is written to the TUN device."""

from __future__ import annotations

from collections.abc import Sequence

from kairos_net_vpn.records.vnet import GSO_NONE, NEEDS_CSUM, TCP, UDP, VNET_FIELDS, VNET_HEADER, check_super


def check_frame(frame: bytes) -> tuple[bytes, bytes]:
    """Assert that a frame is well formed, and return its source and destination.

    The IP length must be correct, and the virtio header must request no offload outside the payload.
    """
    packet = frame[VNET_HEADER:]
    version = packet[0] >> 4
    assert version in (4, 6), "no IP packet"
    header = 20 if version == 4 else 40
    assert len(packet) >= header, "no whole header"
    length = int.from_bytes(packet[2:4]) if version == 4 else 40 + int.from_bytes(packet[4:6])
    assert length == len(packet), "its length is not what it says"
    flags, kind, _, _, start, offset = VNET_FIELDS.unpack_from(frame)
    if kind != GSO_NONE:
        check_super(memoryview(frame))
    elif flags & NEEDS_CSUM:
        least = (packet[0] & 15) * 4 if version == 4 else 40
        assert start >= max(header, least), "a checksum that begins in the IP header"
        assert start + offset + 2 <= len(packet), "a checksum behind the packet"
    if version == 4:
        return packet[12:16], packet[16:20]
    return packet[8:24], packet[24:40]


def is_made_of(frame: bytes, sealed: Sequence[bytes]) -> bool:
    """Return True if a frame is part of one plaintext, or its payload consists of pieces of several.

    Super-packet headers may be corrected, and the MSS of a SYN lowered, so those are not compared.
    """
    if any(frame in plain for plain in sealed):
        return True
    payload = frame[_payload(frame) :]
    pieces = 0
    while payload and pieces <= len(sealed):
        most = max(_common(payload, plain) for plain in sealed) if sealed else 0
        if not most:
            return False
        payload, pieces = payload[most:], pieces + 1
    return pieces <= len(sealed)


def _payload(frame: bytes) -> int:
    """Return the offset of a frame's payload, after all headers that may be corrected."""
    packet = frame[VNET_HEADER:]
    at, protocol = ((packet[0] & 15) * 4, packet[9]) if packet[0] >> 4 == 4 else (40, packet[6])
    flags, _, _, _, start, offset = VNET_FIELDS.unpack_from(frame)
    if flags & NEEDS_CSUM:
        at, protocol = start, {16: TCP, 6: UDP}.get(offset, protocol)
    if protocol == TCP and at + 12 < len(packet):
        return VNET_HEADER + at + (packet[at + 12] >> 4) * 4
    return VNET_HEADER + at + (8 if protocol == UDP else 0)


def _common(payload: bytes, plain: bytes) -> int:
    """Return the length of the longest prefix of the payload that occurs in a plaintext."""
    low, high = 0, min(len(payload), len(plain))
    while low < high:
        middle = (low + high + 1) // 2
        if payload[:middle] in plain:
            low = middle
        else:
            high = middle - 1
    return low
