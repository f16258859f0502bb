"""The addresses of this machine's network interfaces with their networks, as rtnetlink(7) lists them.

They are those in the network namespace of the calling thread.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv6Interface, ip_interface

_NETLINK_ROUTE = 0
_RTM_NEWADDR, _RTM_GETADDR = 20, 22  # linux/rtnetlink.h
_REQUEST_DUMP = 0x301  # linux/netlink.h: NLM_F_REQUEST | NLM_F_DUMP
_ERROR, _DONE = 2, 3
_HEADER = struct.Struct("=IHHII")  # nlmsghdr
_MESSAGE = struct.Struct("=BBBBI")  # ifaddrmsg: family, prefix length, flags, scope, index
_ATTRIBUTE = struct.Struct("=HH")
_ADDRESS, _LOCAL = 1, 2  # linux/if_addr.h: the other end of a link, and ours; the same but on point-to-point links
_BUFFER = 1 << 16


@dataclass(frozen=True, slots=True)
class InterfaceAddress:
    """An address of a network interface, with the network that it is in."""

    interface: str
    own: IPv4Interface | IPv6Interface

    @property
    def is_lone(self) -> bool:
        """Whether the address is in no network but its own, like the elastic IP that kube-vip adds."""
        return self.own.network.prefixlen == self.own.max_prefixlen


def interface_addresses() -> tuple[InterfaceAddress, ...]:
    """Return all addresses of all interfaces, in the order of `ip address`; none where the kernel refuses."""
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, _NETLINK_ROUTE) as kernel:
            request = _MESSAGE.pack(socket.AF_UNSPEC, 0, 0, 0, 0)
            kernel.send(_HEADER.pack(_HEADER.size + len(request), _RTM_GETADDR, _REQUEST_DUMP, 1, 0) + request)
            return tuple(_read(kernel, dict(socket.if_nameindex())))
    except OSError:
        return ()


def _read(kernel: socket.socket, names: dict[int, str]) -> Iterator[InterfaceAddress]:
    while True:
        answer = kernel.recv(_BUFFER)
        while len(answer) >= _HEADER.size:
            length, kind, *_ = _HEADER.unpack_from(answer)
            if kind in (_DONE, _ERROR) or length < _HEADER.size:
                return
            if kind == _RTM_NEWADDR:
                yield from _address(answer[_HEADER.size : length], names)
            answer = answer[_aligned(length) :]


def _address(message: bytes, names: dict[int, str]) -> Iterator[InterfaceAddress]:
    family, length, _, _, index = _MESSAGE.unpack_from(message)
    attributes, rest = {}, message[_MESSAGE.size :]
    while len(rest) >= _ATTRIBUTE.size:
        size, kind = _ATTRIBUTE.unpack_from(rest)
        if size < _ATTRIBUTE.size:
            break
        attributes[kind] = rest[_ATTRIBUTE.size : size]
        rest = rest[_aligned(size) :]
    raw = attributes.get(_LOCAL) or attributes.get(_ADDRESS)
    if raw and index in names and family in (socket.AF_INET, socket.AF_INET6):
        yield InterfaceAddress(names[index], ip_interface(f"{socket.inet_ntop(family, raw)}/{length}"))


def _aligned(length: int) -> int:
    return (length + 3) & ~3
