"""The TUN device: reads and writes frames, with the offloads that the kernel supports.

Sources: linux/if_tun.h, drivers/net/tun.c.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from collections import Counter
from collections.abc import Callable
from io import FileIO

from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.vnet import GSO_NONE, GSO_UDP_L4, NO_OFFLOADS, VNET_HEADER, segment

# Source: linux/if_tun.h.
TUNGETIFF = 0x800454D2
TUNSETOFFLOAD = 0x400454D0
TUNSETVNETLE = 0x400454DC
IFF_VNET_HDR = 0x4000
TUN_F_CSUM = 0x01
TUN_F_TSO4 = 0x02
TUN_F_TSO6 = 0x04
TUN_F_USO4 = 0x20
TUN_F_USO6 = 0x40
_TSO = TUN_F_CSUM | TUN_F_TSO4 | TUN_F_TSO6
_USO = TUN_F_USO4 | TUN_F_USO6  # one without the other is EINVAL


class Tun:
    """Reads and writes frames on the TUN device. The flags `vnet`, `tso` and `uso` show the kernel's offloads."""

    def __init__(self, descriptor: int, allowed: Offloads, drops: Counter[VpnDrop]) -> None:
        self._descriptor = descriptor
        self._drops = drops
        self.vnet = _has_vnet_header(descriptor)
        self.tso = self.vnet and allowed.tso and _offload(descriptor, _TSO)
        self.uso = self.tso and allowed.uso and _offload(descriptor, _TSO | _USO)
        self._readinto = FileIO(descriptor, closefd=False).readinto
        self.read: Callable[[memoryview], int | None] = self._read_packet
        """Reads a frame into a buffer; returns its length, or None if none is queued. Raises OSError if the device was
        deleted."""
        if self.vnet:  # bound directly, which saves a call
            self.read = self._readinto
        self.write: Callable[[memoryview], None] = self._write if self.uso else self._write_supported
        """Writes a frame to the device. Raises OSError if the device was deleted."""
        if self.vnet and not self.tso:  # an earlier data plane may have switched offloads on
            _offload(descriptor, 0)

    def _read_packet(self, into: memoryview) -> int | None:
        into[:VNET_HEADER] = NO_OFFLOADS
        length = self._readinto(into[VNET_HEADER:])
        return None if length is None else VNET_HEADER + length

    def _write(self, frame: memoryview) -> None:
        """Write a frame to the TUN device. Used if the kernel supports all offloads."""
        try:
            os.write(self._descriptor, frame)
        except OSError as error:
            self._handle_error(error)

    def _write_supported(self, frame: memoryview) -> None:
        """Write a frame to the TUN device, split into single packets if the kernel lacks the needed offload."""
        kind = frame[1]
        try:
            if self.vnet and (kind == GSO_NONE or (self.uso if kind == GSO_UDP_L4 else self.tso)):
                os.write(self._descriptor, frame)
                return
            for packet in segment(frame):
                self.write_packet(packet)
        except OSError as error:
            self._handle_error(error)
        except Refused as refused:
            self._drops[refused.drop] += 1

    def write_packet(self, packet: bytes | memoryview) -> None:
        """Write a packet that has no virtio header. Raises OSError if the device was deleted."""
        try:
            os.writev(self._descriptor, (NO_OFFLOADS, packet) if self.vnet else (packet,))
        except OSError as error:
            self._handle_error(error)

    def _handle_error(self, error: OSError) -> None:
        if error.errno == errno.EBADFD:
            raise error
        self._drops[VpnDrop.TUN_REFUSED] += 1


def _has_vnet_header(descriptor: int) -> bool:
    try:
        answer = fcntl.ioctl(descriptor, TUNGETIFF, bytes(40))
        if not struct.unpack_from("16xH", answer)[0] & IFF_VNET_HDR:
            return False
        fcntl.ioctl(descriptor, TUNSETVNETLE, struct.pack("i", 1))
    except OSError:  # not a TUN device: tests use a pipe
        return False
    return True


def _offload(descriptor: int, features: int) -> bool:
    try:
        fcntl.ioctl(descriptor, TUNSETOFFLOAD, features)
    except OSError:
        return False
    return True
