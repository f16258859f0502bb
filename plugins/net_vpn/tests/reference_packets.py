"""Builds and parses packets independently of the VPN's code, and passes them through the record codec."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import NamedTuple

from kairos_net_vpn.dataplane.underlay import split
from kairos_net_vpn.records import vnet
from kairos_net_vpn.records.datagrams import HEADER_SIZE, ReceiveBuffer
from kairos_net_vpn.records.fragment_buffer import BufferPool
from kairos_net_vpn.records.opening import Opener
from kairos_net_vpn.records.reassembly import Span
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.vnet import GSO_NONE, GSO_TCPV4, GSO_TCPV6, GSO_UDP_L4, NEEDS_CSUM, VNET_FIELDS

from plugins.net_vpn.tests.sealing import SendBuffers

KEY = bytes(range(32))
INDEX = 0xAABBCCDD
SPARE = 1 << 18
PORTS = b"\x30\x39\x14\x51"


def reference_sum(data: bytes) -> int:
    """Add 16-bit words, and then their carries (RFC 1071, 4.1)."""
    total = (sum(data[0::2]) << 8) + sum(data[1::2])
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def super_packet(version: int, protocol: int, payload: bytes, gso_size: int, *, flags: int = 0x18) -> bytearray:
    """Return a super-packet as the kernel hands it over: checksum field with the sum of the pseudo-header."""
    if protocol == vnet.TCP:
        options = b"\1\1\x08\x0a" + bytes(8)
        layer4 = (
            b"\x30\x39\x14\x51" + (0xFFFFFF00).to_bytes(4) + bytes(4) + bytes([0x80, flags]) + b"\1\0\0\0\0\0" + options
        )
    else:
        layer4 = PORTS + ((8 + len(payload)) & 0xFFFF).to_bytes(2) + b"\0\0"
    size = len(layer4) + len(payload)
    if version == 4:
        addresses = ip_address("10.1.0.1").packed + ip_address("10.1.0.2").packed
        ip = bytearray(
            b"\x45\0" + (20 + size).to_bytes(2) + b"\xff\xff\x40\0\x40" + bytes([protocol, 0, 0]) + addresses
        )
        ip[10:12] = (0xFFFF ^ reference_sum(bytes(ip))).to_bytes(2)
    else:
        addresses = ip_address("fd00::1").packed + ip_address("fd00::2").packed
        ip = bytearray(b"\x60\0\0\0" + size.to_bytes(2) + bytes([protocol, 64]) + addresses)
    kind = GSO_UDP_L4 if protocol == vnet.UDP else (GSO_TCPV4 if version == 4 else GSO_TCPV6)
    offset = 16 if protocol == vnet.TCP else 6
    header = VNET_FIELDS.pack(NEEDS_CSUM, kind, len(ip) + len(layer4), gso_size, len(ip), offset)
    frame = bytearray(header + ip + layer4 + payload)
    pseudo = reference_sum(addresses + size.to_bytes(4) + protocol.to_bytes(4))
    frame[10 + len(ip) + offset : 12 + len(ip) + offset] = pseudo.to_bytes(2)
    if len(payload) <= gso_size:
        frame[1], frame[4:6] = GSO_NONE, b"\0\0"
    return frame


class Parsed(NamedTuple):
    """A parsed packet whose checksums were verified."""

    version: int
    protocol: int
    sequence: int
    flags: int
    payload: bytes
    identification: int


def parse(packet: bytes) -> Parsed:
    """Parse a packet, and verify its lengths and checksums."""
    version = packet[0] >> 4
    if version == 4:
        assert int.from_bytes(packet[2:4]) == len(packet)
        assert reference_sum(packet[:20]) == 0xFFFF
        protocol, addresses, layer4 = packet[9], packet[12:20], packet[20:]
    else:
        assert int.from_bytes(packet[4:6]) + 40 == len(packet)
        protocol, addresses, layer4 = packet[6], packet[8:40], packet[40:]
    assert reference_sum(addresses + len(layer4).to_bytes(4) + protocol.to_bytes(4) + layer4) == 0xFFFF
    identification = int.from_bytes(packet[4:6]) if version == 4 else 0
    if protocol == vnet.TCP:
        start = (layer4[12] >> 4) * 4
        return Parsed(version, protocol, int.from_bytes(layer4[4:8]), layer4[13], layer4[start:], identification)
    assert int.from_bytes(layer4[4:6]) == len(layer4)
    return Parsed(version, protocol, 0, 0, layer4[8:], identification)


def segments(frame: bytes | bytearray | memoryview) -> list[Parsed]:
    assert int.from_bytes(frame[2:4], "little") <= len(frame) - 10, "the kernel refuses a longer hdr_len"
    return [parse(bytes(packet)) for packet in vnet.segment(memoryview(bytearray(frame)))]


def pair(*, chacha: bool = False) -> tuple[Sealer, Opener]:
    return Sealer(KEY, INDEX, chacha=chacha), Opener(KEY, Counter(), BufferPool())


def seal(sealer: Sealer, frame: bytes | bytearray, size: int = 1472, members: int = 8) -> list[bytes]:
    """Return the datagrams of a super-packet."""
    return datagrams(split((SendBuffers().seal(sealer, frame, size, members),), size))


def datagrams(sealed: list[memoryview]) -> list[bytes]:
    return [bytes(each) for each in sealed]


def receives(sent: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Yield what a socket with UDP_GRO would give: runs of one size, of which the last may be shorter."""
    run: list[bytes] = []
    for datagram in sent:
        if run and (len(datagram) > size or len(run) == 64):
            yield b"".join(run)
            run = []
        run.append(datagram)
        if len(datagram) != size:
            yield b"".join(run)
            run = []
    if run:
        yield b"".join(run)


def opened(opener: Opener, sent: Iterable[bytes], size: int) -> list[bytes]:
    """Return the frames in datagrams, received in batches of this size, by a template where one matches."""
    frames = []
    for wire in receives(sent, size):
        received = ReceiveBuffer.copy(wire, size)
        usual = opener.open_by_known_template(received)
        if usual is not None:
            frames.append(bytes(usual[0]))
        elif received.tail >= HEADER_SIZE:
            frames += [bytes(frame) for frame in opener.open(received, Span(0, received.count, received.tail))]
    return frames
