"""The underlay: sends and receives datagrams over the UDP socket, in batches if the kernel supports it.

Sources: linux/udp.h, udp(7).
"""

from __future__ import annotations

import errno
import socket
import struct
from collections import Counter
from collections.abc import Sequence
from functools import lru_cache

from kairos_net_vpn.host.offloads import Offloads
from kairos_net_vpn.peers.peer import Endpoint
from kairos_net_vpn.records.datagrams import MAX_PAYLOAD, MAX_SEGMENTS, SOL_UDP, UDP_SEGMENT
from kairos_net_vpn.records.drops import VpnDrop

UDP_GRO = 104
type AncillaryData = list[tuple[int, int, bytes]]
_ANCILLARY = socket.CMSG_SPACE(4)
_TOO_LARGE = frozenset({errno.EINVAL, errno.EMSGSIZE})
"""The errors of a send with UDP_SEGMENT whose datagrams are larger than the path MTU; newer kernels give the second. A
single datagram of that size may be fragmented."""
_UNSUPPORTED = _TOO_LARGE | {errno.EIO, errno.EOPNOTSUPP, errno.ENOPROTOOPT}
"""Errors that mean UDP_SEGMENT cannot be used. EIO means that the device has no checksum offload."""

_DISCOVER = ((socket.IPPROTO_IP, 10), (socket.IPPROTO_IPV6, 23))  # IP_MTU_DISCOVER, IPV6_MTU_DISCOVER

# Source: linux/in.h.
_PMTUDISC_DONT = 0
_PMTUDISC_PROBE = 3

_DROPS = {
    errno.EMSGSIZE: VpnDrop.OVERSIZED,
    errno.EAGAIN: VpnDrop.SEND_FULL,
    errno.ENOBUFS: VpnDrop.SEND_FULL,
}


class Underlay:
    """Sends and receives UDP datagrams on the physical network.

    `gso` is True if one system call can send a batch of datagrams, and `gro` if one can receive a batch.
    """

    def __init__(self, udp: socket.socket, allowed: Offloads, drops: Counter[VpnDrop]) -> None:
        self._udp = udp
        self._probed: dict[Endpoint, socket.socket] = {}  # tested for emptiness first, which is faster than a lookup
        self.reading = udp
        """The socket from which `receive` reads."""
        self._drops = drops
        self.gso = allowed.gso and _has_gso(udp)
        self.gro = allowed.gro and _set(udp, UDP_GRO, 1)
        if not allowed.gro:  # an earlier data plane may have switched it on
            _set(udp, UDP_GRO, 0)

    def add_socket(self, endpoint: Endpoint, udp: socket.socket) -> None:
        """Send all datagrams for an endpoint from another socket."""
        udp.setblocking(False)
        _set(udp, UDP_GRO, self.gro)
        self._probed[endpoint] = udp

    def remove_socket(self, endpoint: Endpoint) -> socket.socket:
        """Undo `add_socket`, and return the socket."""
        return self._probed.pop(endpoint)

    def receive(self, buffers: list[memoryview]) -> tuple[int, int, Endpoint] | None:
        """Receive a batch of datagrams into `buffers`. Return the total size, the datagram size and the source address.

        Returns None if no datagram is queued.
        """
        while True:
            try:
                length, ancillary, _, source = self.reading.recvmsg_into(buffers, _ANCILLARY)
            except BlockingIOError:
                return None
            except OSError:  # an ICMP error for an earlier datagram; the peer's missing answer is noticed anyway
                continue
            for _, kind, value in ancillary:
                if kind == UDP_GRO:
                    return length, int.from_bytes(value, "little"), source
            return length, max(length, 1), source

    def send(self, datagram: bytes | memoryview, endpoint: Endpoint | None) -> None:
        """Send a single datagram."""
        if type(endpoint) is not tuple:
            self._send_indirect((datagram,), endpoint)
            return
        udp = self._probed.get(endpoint, self._udp) if self._probed else self._udp
        try:  # sendmsg would take 1 us more
            udp.sendto(datagram, endpoint)
        except OSError as error:
            self._drops[_DROPS.get(error.errno or 0, VpnDrop.UNREACHABLE)] += 1

    def _send_indirect(self, datagrams: Sequence[bytes | memoryview], endpoint: Endpoint | None) -> int:
        """Send datagrams to an endpoint that has no socket address, such as a peer behind a relay.

        All datagrams have the same size, except that the last may be shorter.

        Returns how many bytes were sent. This class has no such endpoints: it counts the datagrams as unreachable.
        """
        self._drops[VpnDrop.UNREACHABLE] += len(datagrams)
        return 0

    def _search_mtu(self, endpoint: Endpoint) -> None:
        """Restart path MTU discovery for an endpoint whose MTU seems to have shrunk. Only subclasses implement this."""

    def send_unfragmented(self, datagram: bytes, endpoint: Endpoint) -> None:
        """Send a datagram with fragmentation forbidden. Drop it if it exceeds the MTU of the local interface."""
        udp = self._probed.get(endpoint, self._udp)
        for level, option in _DISCOVER:
            _set(udp, option, _PMTUDISC_PROBE, level)
        try:
            udp.sendto(datagram, endpoint)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                self._drops[_DROPS.get(error.errno or 0, VpnDrop.UNREACHABLE)] += 1
        finally:
            _let_fragment(udp)

    def send_record(self, wire: memoryview, size: int, endpoint: Endpoint | None) -> int:
        """Send the datagrams in a buffer, and return the number of bytes sent.

        Each datagram has `size` bytes, except that the last may be shorter.
        """
        if type(endpoint) is not tuple:
            return self._send_indirect(split((wire,), size), endpoint)
        length = len(wire)
        (control, most, limit) = _segments(size)
        if size < length <= limit and self.gso:
            udp = self._probed.get(endpoint, self._udp) if self._probed else self._udp
            try:
                udp.sendmsg((wire,), control, 0, endpoint)
            except OSError as error:
                self._handle_error(error, (wire,), size, endpoint)
        else:
            for at in range(0, length, most):
                self._send_equal_sizes((wire[at : at + most],), size, control, endpoint)
        return length

    def send_datagrams(self, datagrams: Sequence[memoryview], endpoint: Endpoint | None) -> int:
        """Send datagrams, batching consecutive ones of equal size. Return the number of bytes sent."""
        if len(datagrams) == 1:
            self.send(datagrams[0], endpoint)
            return len(datagrams[0])
        sizes = list(map(len, datagrams))
        first = 0
        while first < len(sizes):
            size = sizes[first]
            end = first + 1
            control, most, _ = _segments(size)
            limit = min(len(sizes), first + max(1, most // size))
            while end < limit and sizes[end] == size:
                end += 1
            if end < limit and sizes[end] < size:  # the last may be shorter
                end += 1
            if type(endpoint) is tuple:
                self._send_equal_sizes(datagrams[first:end], size, control, endpoint)
            else:
                self._send_indirect(datagrams[first:end], endpoint)
            first = end
        return sum(sizes)

    def _send_equal_sizes(
        self, parts: Sequence[memoryview], size: int, control: AncillaryData, endpoint: Endpoint
    ) -> None:
        """Send the datagrams in the buffers `parts`. All have `size` bytes, except that the last may be shorter."""
        udp = self._probed.get(endpoint, self._udp) if self._probed else self._udp
        is_many = len(parts) > 1 or len(parts[0]) > size
        try:
            if not is_many:
                udp.sendto(parts[0], endpoint)
            elif self.gso:
                udp.sendmsg(parts, control, 0, endpoint)
            else:
                for datagram in split(parts, size):
                    udp.sendto(datagram, endpoint)
        except OSError as error:
            self._handle_error(error, parts if is_many else (), size, endpoint)

    def _handle_error(self, error: OSError, parts: Sequence[memoryview], size: int, endpoint: Endpoint) -> None:
        """Handle a failed send call. Retry its datagrams one by one if that could succeed; otherwise count a drop."""
        if error.errno in _UNSUPPORTED and parts and self.gso:
            for datagram in split(parts, size):
                self._send_equal_sizes((datagram,), size, [], endpoint)
            self.gso = error.errno in _TOO_LARGE
            if self.gso:
                self._search_mtu(endpoint)
        else:
            self._drops[_DROPS.get(error.errno or 0, VpnDrop.UNREACHABLE)] += 1


def _let_fragment(udp: socket.socket) -> None:
    """Allow routers to fragment large datagrams again. This is the socket's default (see host/device.py)."""
    for level, option in _DISCOVER:
        _set(udp, option, _PMTUDISC_DONT, level)


def split(parts: Sequence[memoryview], size: int) -> list[memoryview]:
    """Split buffers into datagrams of `size` bytes; the last of each buffer may be shorter."""
    return [part[at : at + size] for part in parts for at in range(0, len(part), size)]


@lru_cache(maxsize=256)
def _segments(size: int) -> tuple[AncillaryData, int, int]:
    """Return the UDP_SEGMENT control message for datagrams of `size` bytes, and the byte limits of one send call.

    The first number of bytes is for datagrams of full size, the second for a last one that is shorter.
    """
    most = max(1, min(MAX_SEGMENTS, MAX_PAYLOAD // size)) * size
    limit = min(MAX_SEGMENTS * size, MAX_PAYLOAD)
    return [(SOL_UDP, UDP_SEGMENT, struct.pack("=H", size))], most, limit


def _has_gso(udp: socket.socket) -> bool:
    try:
        udp.getsockopt(SOL_UDP, UDP_SEGMENT)
    except OSError:
        return False
    return True


def _set(udp: socket.socket, option: int, value: int, level: int = SOL_UDP) -> bool:
    try:
        udp.setsockopt(level, option, value)
    except OSError:
        return False
    return True
