"""Reads this machine's LAN addresses, which peers try, the MTU of the LAN interfaces, and the networks around it."""

from __future__ import annotations

import array
import fcntl
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from kairos_core import ConnectedNetwork

_SIOCGIFCONF, _SIOCGIFFLAGS, _SIOCGIFMTU = 0x8912, 0x8913, 0x8921
_IFREQ = 40
_IFF_UP = 1
_RTF_GATEWAY, _RTF_REJECT, _RTF_LOCAL = 0x0002, 0x0200, 0x80000000  # linux/route.h, linux/ipv6_route.h
_MAX_INTERFACES = 512
_UNUSABLE = 0x01 | 0x08 | 0x20 | 0x40  # temporary, duplicate, deprecated, tentative (linux/if_addr.h)
_IPV6_TABLE = "/proc/net/if_inet6"

_VIRTUAL = ("lo", "docker", "veth", "br-", "cni", "flannel", "cali", "virbr", "kube", "kairos")
"""The starts of the names of virtual interfaces: no other machine reaches their addresses."""


@dataclass(frozen=True, slots=True)
class Lan:
    """This machine's LAN addresses (`hosts`, best first), and the networks that all its interfaces are in."""

    hosts: tuple[str, ...]
    mtu: int
    """Bytes; the smallest MTU of the interfaces that have these addresses."""
    networks: tuple[ConnectedNetwork, ...] = ()


def read_lan(tunnel: str) -> Lan:
    """Return this machine's LAN addresses, MTU and networks, without the tunnel's own. Costs about 0.2 ms."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        found = [
            (name, host)
            for name, host in (*_ipv4_addresses(control), *_ipv6_addresses())
            if name != tunnel and not name.startswith(_VIRTUAL) and _is_up(control, name)
        ]
        mtus = [mtu for name in {name for name, _ in found} if (mtu := _mtu(control, name))]
    return Lan(tuple(dict.fromkeys(host for _, host in found)), min(mtus, default=1500), _connected(tunnel))


def interface_of(address: IPv4Address, tunnel: str) -> str | None:
    """Return which interface of this machine has an IPv4 address, the tunnel left out; None when none has."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        found = (name for name, host in _ipv4_addresses(control) if host == str(address) and name != tunnel)
        return next(found, None)


def is_up(interface: str) -> bool:
    """Say whether an interface exists and is up (IFF_UP)."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        return _is_up(control, interface)


def _ipv4_addresses(control: socket.socket) -> Iterator[tuple[str, str]]:
    """Yield (interface, address). Source: netdevice(7), SIOCGIFCONF: an array of struct ifreq."""
    buffer = array.array("B", bytes(_IFREQ * _MAX_INTERFACES))
    location, size = buffer.buffer_info()
    size, _ = struct.unpack("iP", fcntl.ioctl(control, _SIOCGIFCONF, struct.pack("iP", size, location)))
    entries = buffer.tobytes()
    for start in range(0, size, _IFREQ):
        name = entries[start : start + 16].split(b"\0")[0].decode(errors="replace")
        yield name.partition(":")[0], socket.inet_ntoa(entries[start + 20 : start + 24])


def _ipv6_addresses() -> Iterator[tuple[str, str]]:
    """Yield (interface, address) for each usable IPv6 address of global scope; nothing on a kernel without IPv6."""
    for digits, _, _, scope, flags, name in _rows(_IPV6_TABLE):
        if int(scope, 16) == 0 and not int(flags, 16) & _UNUSABLE:
            yield name, str(IPv6Address(bytes.fromhex(digits)))


def _connected(tunnel: str) -> tuple[ConnectedNetwork, ...]:
    """Return the networks that this machine reaches without a gateway, from the kernel's route tables in /proc."""
    found = [*_ipv4_networks(), *_ipv6_networks()]
    return tuple(sorted({each for each in found if each.interface not in ("lo", tunnel)}, key=str))


def _ipv4_networks() -> Iterator[ConnectedNetwork]:
    """Yield the IPv4 networks without a gateway. Addresses in the table are numbers in this machine's byte order.

    Source: fib_route_seq_show in linux/net/ipv4/fib_trie.c.
    """
    for name, destination, _, flags, _, _, _, mask, *_ in _rows("/proc/net/route")[1:]:
        if not int(flags, 16) & (_RTF_GATEWAY | _RTF_REJECT) and mask != "00000000":
            address, length = socket.ntohl(int(destination, 16)), int(mask, 16).bit_count()
            yield ConnectedNetwork(name, IPv4Network((address, length)))


def gateway_routes(interface: str) -> Iterator[tuple[IPv4Address, IPv4Address]]:
    """Yield (first address of the network, gateway) for each IPv4 route through an interface that has a gateway."""
    for name, destination, gateway, flags, *_ in _rows("/proc/net/route")[1:]:
        if name == interface and int(flags, 16) & _RTF_GATEWAY:
            yield _address(destination), _address(gateway)


def _address(number: str) -> IPv4Address:
    return IPv4Address(socket.ntohl(int(number, 16)))


def _ipv6_networks() -> Iterator[ConnectedNetwork]:
    """Yield the IPv6 networks without a gateway. Source: ipv6_route_native_seq_show in linux/net/ipv6/route.c."""
    for destination, length, *_, flags, name in _rows("/proc/net/ipv6_route"):
        if not int(flags, 16) & (_RTF_GATEWAY | _RTF_REJECT | _RTF_LOCAL) and int(length, 16):
            yield ConnectedNetwork(name, IPv6Network((bytes.fromhex(destination), int(length, 16))))


def _rows(path: str) -> list[list[str]]:
    try:
        with open(path) as table:
            return [line.split() for line in table]
    except OSError:  # a kernel without this IP version
        return []


def _is_up(control: socket.socket, name: str) -> bool:
    return bool(_read_field(control, _SIOCGIFFLAGS, name, "H") & _IFF_UP)


def _mtu(control: socket.socket, name: str) -> int:
    return _read_field(control, _SIOCGIFMTU, name, "i")


def _read_field(control: socket.socket, request: int, name: str, field: str) -> int:
    """Return one number of an interface by ioctl (struct ifreq); 0 when the interface is gone."""
    try:
        answer = fcntl.ioctl(control, request, struct.pack("16s24x", name.encode()))
    except OSError:
        return 0
    (number,) = struct.unpack_from(field, answer, 16)
    return int(number)
