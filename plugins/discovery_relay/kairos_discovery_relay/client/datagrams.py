"""Forwards a service's UDP datagrams through relays. Each peer has its own loopback address on one shared socket.

One socket serves all these addresses: it is bound to the whole loopback interface, and IP_PKTINFO reports each
datagram's destination. So the number of file descriptors does not grow with the number of members.

Datagrams are received (UDP_GRO) and sent (UDP_SEGMENT) in batches. Sources: ip(7), udp(7), linux/udp.h.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import Callable

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop

type Forward = Callable[[str, bytes, int], None]
"""Called with a member's loopback address, a batch of datagrams, and their size (the last may be shorter)."""

BATCH = 16
"""Reads per event loop iteration, each up to 64 KiB. A higher value blocks other tasks for longer."""

BUFFER = 4 << 20
"""Requested receive buffer in bytes. It holds the VPN's packets while the event loop is busy."""

MAX_DATAGRAMS = 128
"""Datagrams per frame: the most that any kernel merges. Prevents one frame from making us send thousands."""

_SEGMENTS = 64  # UDP_MAX_SEGMENTS of older kernels
_MAX_PAYLOAD = 65507  # of one send over IPv4

# Sources: linux/socket.h and linux/udp.h.
_SOL_UDP = 17
_UDP_SEGMENT = 103
_UDP_GRO = 104

_IP_PKTINFO = 8
_INFO = struct.Struct("=i4s4s")  # struct in_pktinfo: interface, local address, destination
_ANCILLARY = socket.CMSG_SPACE(_INFO.size) + socket.CMSG_SPACE(4)


def bind_to_loopback(kind: socket.SocketKind, port: int) -> socket.socket:
    """Return a socket bound to `port` on all loopback addresses. Port 0 picks a free port. Raises OSError."""
    opened = socket.socket(socket.AF_INET, kind)
    try:
        opened.setblocking(False)
        with contextlib.suppress(PermissionError):  # needs root before Linux 5.7; `host` is checked anyway
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo\0")
        opened.bind(("0.0.0.0", port))  # noqa: S104 - see above
    except BaseException:
        opened.close()
        raise
    return opened


class DatagramForwarder:
    """Forwards one local service's datagrams to and from the relays. `home` is the port that the service listens on."""

    def __init__(self, udp: socket.socket, home: int, forward: Forward) -> None:
        self.port: int = udp.getsockname()[1]
        self.home = home
        self.home_host = "127.0.0.1"
        """The service's IP address, taken from the source of its datagrams."""
        self._udp = udp
        self._forward = forward
        self._buffer = bytearray(1 << 16)
        self._has_segments = True
        udp.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER)
        with contextlib.suppress(OSError):
            udp.setsockopt(_SOL_UDP, _UDP_GRO, 1)
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(udp, self._receive)

    def close(self) -> None:
        self._loop.remove_reader(self._udp)
        self._udp.close()

    def _receive(self) -> None:
        for _ in range(BATCH):
            try:
                length, ancillary, _, source = self._udp.recvmsg_into((self._buffer,), _ANCILLARY)
            except BlockingIOError:
                return
            except OSError:  # an ICMP error: the service is not listening
                continue
            host = ""
            size = length
            for _, kind, value in ancillary:
                if kind == _UDP_GRO:
                    size = int.from_bytes(value, "little")
                elif kind == _IP_PKTINFO:
                    host = socket.inet_ntoa(_INFO.unpack(value)[2])
            if length and source[1] == self.home:  # ignore other local processes
                self.home_host = source[0]
                self._forward(host, bytes(memoryview(self._buffer)[:length]), size)

    def deliver(self, host: str, data: bytes, size: int) -> None:
        """Deliver a peer's datagrams locally; `host` is the source IP. Raises ProtocolError (relay_malformed)."""
        if len(data) > size * MAX_DATAGRAMS or min(size, len(data)) > _MAX_PAYLOAD:
            raise ProtocolError(RelayDrop.MALFORMED, "size")
        information = (socket.IPPROTO_IP, _IP_PKTINFO, _INFO.pack(0, socket.inet_aton(host), bytes(4)))
        each = size * min(_SEGMENTS, _MAX_PAYLOAD // size) if self._has_segments else size
        for at in range(0, len(data), each):
            part = data[at : at + each]
            control = [information]
            if len(part) > size:
                control.append((_SOL_UDP, _UDP_SEGMENT, struct.pack("=H", size)))
            try:
                self._udp.sendmsg((part,), control, 0, (self.home_host, self.home))
            except OSError as error:
                if len(part) > size and error.errno in (errno.EINVAL, errno.EIO, errno.ENOPROTOOPT):
                    self._has_segments = False
                    self.deliver(host, data[at:], size)
                return  # the service is not reading or has exited; UDP may drop datagrams
