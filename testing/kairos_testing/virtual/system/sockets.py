"""TCP, UDP and Unix sockets on one IPv4 LAN. Buffers have no limit, and only a broken link loses a packet."""

from __future__ import annotations

import errno
import itertools
import os
import socket
import stat
from collections import deque
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Any, Self

from kairos_testing.virtual.system import files, internals, netlink
from kairos_testing.virtual.system.descriptors import READ, WRITE, Descriptor
from kairos_testing.virtual.system.kernel import Computer, kernel, os_error, replace, wait_for

BROADCAST = "255.255.255.255"

LATENCY = (0.0002, 0.003)
"""The range of seconds for a packet between two computers."""

LOCAL_LATENCY = 0.00005

UDP_HEADERS = 28
"""Bytes of an IPv4 header and a UDP header."""

ARP_TIMEOUT = 3.0
"""Seconds until a connection fails if no computer has its address."""

CONNECT_TIMEOUT = 127.0
"""Seconds for which Linux repeats a SYN."""

RETRANSMISSION_TIMEOUT = 900.0
"""Seconds for which Linux repeats data, unless TCP_USER_TIMEOUT is set."""

KEEPALIVE_TIMEOUT = 20.0
"""Seconds until a socket with keepalives notices that its peer has lost power."""

_ANY = ("", "0.0.0.0", "::")
_ports = itertools.count()
_unix_sockets: dict[str, Socket] = {}  # by real path


class Socket(internals.SocketFiles, Descriptor):
    """`socket.socket`. An IPv6 socket carries only IPv4."""

    def __init__(self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0) -> None:
        Descriptor.__init__(self)
        self.family = socket.AddressFamily(family)
        self.type = type
        self.proto = proto
        self._computer = kernel.process.computer
        self._timeout: float | None = None
        self._options: dict[tuple[int, int], Any] = {}
        self._name: Any = None
        self._peer_name: Any = None
        self._peer: Socket | None = None
        self._bound: tuple[dict[Any, Socket], object] | None = None  # a table, and its key in it
        self._incoming: deque[Any] = deque()  # bytes, datagrams with their sources, or connections
        self._outgoing: deque[bytes | None] = deque()  # None is the end
        self._error = 0
        self._has_ended = False
        self._is_listening = False
        self._is_connecting = False

    def events(self) -> int:
        is_readable = self._incoming or self._has_ended or self._error
        return (READ if is_readable else 0) | (0 if self._is_connecting else WRITE)

    def bind(self, address: Any) -> None:
        if self.family == socket.AF_UNIX:
            self._bind_path(address)
        elif self.family != socket.AF_NETLINK:
            self._bind_port(address[0], address[1] or _free_port())

    def listen(self, backlog: int = 0) -> None:
        self._is_listening = True

    def accept(self) -> tuple[Socket, Any]:
        self._wait(READ)
        connection = self._incoming.popleft()
        return connection, connection.getpeername()

    def connect(self, address: Any) -> None:
        if self.family == socket.AF_UNIX:
            os.lstat(address)
            self._name = ""
            self._peer_name = address
            self._arrive(_unix_sockets.get(files.resolve(address)))
        else:
            computer, host, source = self._route(address[0])
            self._name = (source, self._name[1] if self._name else _free_port())
            self._peer_name = (host, address[1])
            if self.type == socket.SOCK_STREAM:
                self._is_connecting = True
                kernel.process.connections[address[1]] += 1
                kernel.soon(2 * _latency(self._computer, computer), self._knock, computer, kernel.now)
        self._wait(WRITE)

    def connect_ex(self, address: Any) -> int:
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def send(self, data: Any, flags: int = 0) -> int:
        if self.family == socket.AF_NETLINK:
            self._incoming.append(netlink.answer(self._computer, bytes(data)))
        elif self.type == socket.SOCK_DGRAM:
            self.sendto(data, self.getpeername())
        elif self.number < 0:
            raise os_error(errno.EBADF)
        elif self._error or self._peer is None:
            raise os_error(self._error or errno.EPIPE)
        else:
            kernel.trace(f"send {len(data)}")
            self._queue(self._peer, bytes(data))
            if self.family != socket.AF_UNIX and self._peer._computer is not self._computer:
                port = min(self._name[1], self._peer_name[1])
                self.process.traffic[f"tcp/{port}"] += len(data)
                self._peer.process.traffic[f"tcp/{port}"] += len(data)
        return len(data)

    def sendall(self, data: Any, flags: int = 0) -> None:
        self.send(data)

    def sendmsg(self, buffers: Iterable[bytes]) -> int:
        return self.send(b"".join(buffers))

    def sendto(self, data: Any, address: Any) -> int:
        if self._bound is None:
            self._bind_port("", self._name[1] if self._name else _free_port())
        computer, host, source = self._route(address[0])
        kernel.trace("datagram", bytes(data))
        self.process.traffic[f"udp/{address[1]}"] += len(data) + UDP_HEADERS
        for each in kernel.computers.values() if host == BROADCAST else [computer]:
            if _are_linked(self._computer, each):
                arrival = (each, host, address[1], bytes(data), (source, self._name[1]))
                kernel.soon(_latency(self._computer, each), self._deliver, *arrival)
        return len(data)

    def recv(self, size: int, flags: int = 0) -> bytes:
        if self.type == socket.SOCK_DGRAM:
            return self.recvfrom(size)[0]
        self._wait(READ)
        parts = []
        while self._incoming and size > 0:
            part = self._incoming.popleft()
            if len(part) > size:
                self._incoming.appendleft(part[size:])
            parts.append(part[:size])
            size -= len(part)
        return b"".join(parts)

    def recv_into(self, buffer: Any, size: int = 0) -> int:
        data = self.recv(size or len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def recvfrom(self, size: int) -> tuple[bytes, Any]:
        self._wait(READ)
        data, source = self._incoming.popleft()
        return data[:size], self._shown(source)

    def shutdown(self, how: int) -> None:
        if self._peer is not None and how != socket.SHUT_RD:
            self._queue(self._peer, None)

    def release(self) -> None:
        if self.number < 0:
            return
        Descriptor.release(self)
        if self._bound and self._bound[0].get(self._bound[1]) is self:
            del self._bound[0][self._bound[1]]
        for waiting in self._incoming if self._is_listening else ():
            waiting.release()
        if self._peer is None:
            return
        if self.family == socket.AF_UNIX or self._computer.is_on:
            self._queue(self._peer, None)
        else:  # a computer without power sends nothing
            self._outgoing.clear()
            if self._peer.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
                kernel.at(KEEPALIVE_TIMEOUT, self._peer._fail, errno.ETIMEDOUT)

    def getsockname(self) -> Any:
        return self._shown(self._name or ("0.0.0.0", 0))

    def getpeername(self) -> Any:
        if self._peer_name is None:
            raise os_error(errno.ENOTCONN)
        return self._shown(self._peer_name)

    def setsockopt(self, level: int, name: int, value: Any) -> None:
        self._options[level, name] = value

    def getsockopt(self, level: int, name: int, size: int = 0) -> Any:
        if (level, name) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self._error
        return self._options.get((level, name), bytes(size) if size else 0)

    def settimeout(self, seconds: float | None) -> None:
        self._timeout = seconds

    def gettimeout(self) -> float | None:
        return self._timeout

    def setblocking(self, blocks: bool) -> None:
        self._timeout = None if blocks else 0

    def set_inheritable(self, is_inherited: bool) -> None:
        pass

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait(self, event: int) -> None:
        if self.number < 0:
            raise os_error(errno.EBADF)
        if not self.events() & event:
            if self._timeout == 0:
                raise os_error(errno.EAGAIN)
            if not wait_for(lambda: self.events() & event, self.waiters, self._timeout):
                raise TimeoutError("timed out")
        if self._error and not self._incoming:
            raise os_error(self._error)

    def _shown(self, name: Any) -> Any:
        """Return an address in the form of this socket's family."""
        if self.family != socket.AF_INET6:
            return name
        return (name[0] if ":" in name[0] else f"::ffff:{name[0]}", name[1], 0, 0)

    def _bind_path(self, address: str) -> None:
        path = files.resolve(address)
        if path.startswith("/proc/self/fd/"):  # relative to an open directory
            path = f"{files.real.readlink(os.path.dirname(path))}/{os.path.basename(path)}"
        is_abstract = address.startswith("\0")
        is_taken = path in _unix_sockets if is_abstract else os.path.lexists(path)
        if is_taken:
            raise os_error(errno.EADDRINUSE)
        if not is_abstract:
            os.mknod(path, stat.S_IFSOCK | 0o600)
        self._name = address
        self._bound = (_unix_sockets, path)
        _unix_sockets[path] = self

    def _bind_port(self, host: str, port: int) -> None:
        ports = self._computer.ports
        if host not in (*_ANY, "::1", self._computer.address) and not host.startswith("127."):
            raise os_error(errno.EADDRNOTAVAIL)
        if (self.type, port) in ports:
            raise os_error(errno.EADDRINUSE)
        self._name = (host or "0.0.0.0", port)
        self._bound = (ports, (self.type, port))
        ports[self.type, port] = self

    def _route(self, host: str) -> tuple[Computer | None, str, str]:
        """Return the computer that has an address, that address in plain form, and the source address to use."""
        host = host.removeprefix("::ffff:")
        if host == "::1":
            return self._computer, host, host
        if host.startswith("127.") or host in (*_ANY, "localhost"):
            return self._computer, "127.0.0.1", "127.0.0.1"
        if ":" in host or self._computer.address not in kernel.computers:
            raise os_error(errno.ENETUNREACH)
        return kernel.computers.get(host), host, self._computer.address

    def _find(self, computer: Computer, host: str, port: int) -> Socket | None:
        found: Socket | None = computer.ports.get((self.type, port))
        return found if found and found._name[0] in (*_ANY, host) else None

    def _deliver(self, computer: Computer, host: str, port: int, data: bytes, source: tuple[str, int]) -> None:
        if found := self._find(computer, host, port):
            found._incoming.append((data, source))
            found.process.traffic[f"udp/{port}"] += len(data) + UDP_HEADERS
            found.changed()

    def _knock(self, computer: Computer | None, began: float) -> None:
        """Send a SYN."""
        if self.number < 0:
            return
        if computer is not None and _are_linked(self._computer, computer):
            self._arrive(self._find(computer, *self._peer_name))
        elif computer is None or not computer.is_on or not computer.is_connected:
            kernel.at(ARP_TIMEOUT, self._fail, errno.EHOSTUNREACH)
        elif kernel.now - began > CONNECT_TIMEOUT:
            self._fail(errno.ETIMEDOUT)
        else:
            kernel.at(1.0, self._knock, computer, began)

    def _arrive(self, listener: Socket | None) -> None:
        if listener is None or not listener._is_listening:
            self._fail(errno.ECONNREFUSED)
            return
        running = kernel.process
        kernel.process = listener.process  # the new socket belongs to it
        other = Socket(listener.family, listener.type, listener.proto)
        kernel.process = running
        other._peer = self
        other._name = self._peer_name
        other._peer_name = self._name
        listener._incoming.append(other)
        listener.changed()
        self._peer = other
        self._is_connecting = False
        self.changed()

    def _fail(self, number: int) -> None:
        self._error = number
        self._is_connecting = False
        self._outgoing.clear()
        self.changed()

    def _queue(self, peer: Socket, data: bytes | None) -> None:
        self._outgoing.append(data)
        if len(self._outgoing) == 1:
            delay = LOCAL_LATENCY if self.family == socket.AF_UNIX else _latency(self._computer, peer._computer)
            kernel.soon(delay, self._carry, peer, kernel.now - kernel.skipped)

    def _carry(self, peer: Socket, began: float) -> None:
        """Pass all queued data to the peer, or try again later."""
        if not self._outgoing:
            return
        if self.family != socket.AF_UNIX and not _are_linked(self._computer, peer._computer):
            waited = kernel.now - kernel.skipped - began
            limit = self.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) / 1000 or RETRANSMISSION_TIMEOUT
            if waited > limit:
                self._fail(errno.ETIMEDOUT)
            else:
                kernel.at(min(max(0.2, waited), 30.0), self._carry, peer, began)
            return
        if peer.number >= 0:
            peer._incoming.extend(filter(None, self._outgoing))
            peer._has_ended |= None in self._outgoing
            peer.changed()
        elif any(self._outgoing):
            self._fail(errno.EPIPE if self._has_ended else errno.ECONNRESET)
        self._outgoing.clear()


def _free_port() -> int:
    return 32768 + next(_ports) % 28000


def _are_linked(one: Computer, other: Computer | None) -> bool:
    if one is other:
        return True
    if other is None or not (other.is_on and one.is_connected and other.is_connected):
        return False
    return other.address not in one.blocked and one.address not in other.blocked


def _latency(one: Computer, other: Computer | None) -> float:
    return LOCAL_LATENCY if one is other else kernel.delays.uniform(*LATENCY)


def _addresses(host: str | None, port: Any, family: int = 0, type: int = 0, proto: int = 0, *_: int, **__: int) -> Any:
    """`socket.getaddrinfo`. There is no DNS."""
    try:
        address = ip_address("127.0.0.1" if host == "localhost" else host or "0.0.0.0")
    except ValueError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    return [(family, type or socket.SOCK_STREAM, proto, "", (str(address), int(port or 0)))]


def _index_of(interface: str) -> int:
    for index, name in netlink.INTERFACES:
        if name == interface:
            return index
    raise os_error(errno.ENODEV)


def install() -> None:
    replace(
        socket,
        socket=Socket,
        getaddrinfo=_addresses,
        gethostname=lambda: kernel.process.computer.name,
        getfqdn=lambda name="": name or kernel.process.computer.name,
        if_nameindex=netlink.INTERFACES.copy,
        if_nametoindex=_index_of,
    )
