"""The addresses of this machine in its local networks, without those of containers and tunnels."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address
from pathlib import Path

from kairos_core.host import netlink
from kairos_core.host.lan_interfaces import has_lan_name, is_lan_interface
from kairos_core.host.netlink import interface_addresses
from kairos_core.model import Address, Attachment
from kairos_core.system import IS_LINUX

_ELSEWHERE = Address("198.51.100.1", 9)  # in no real network (RFC 5737), so it takes the default route
_ELSEWHERE_IPV6 = Address("2001:db8::1", 9)  # the same (RFC 3849)


@dataclass(frozen=True, slots=True)
class LanAddress:
    """A LAN address of this machine, with its interface and its subnet (None if unknown)."""

    interface: str
    host: str
    network: IPv4Network | IPv6Network | None = None

    def is_near(self, address: Address) -> bool:
        """Return True if another address is on the same link: in this subnet, or with this interface as IPv6 zone."""
        host, _, scope = address.host.partition("%")
        try:
            return scope == self.interface or (self.network is not None and ip_address(host) in self.network)
        except ValueError:  # a host name
            return False


def lan_addresses() -> list[LanAddress]:
    """Return this machine's LAN addresses: IPv4 before IPv6, and the default route's interface first.

    Each interface contributes one IPv4 address: the first that has a subnet. That skips an elastic IP (/32), which may
    be listed before the machine's own address.
    """
    preferred = default_interface()
    lan = [each for each in netlink.interfaces() if each.is_up and is_lan_interface(each.name)]
    ipv4 = []
    ipv6 = []
    for interface in sorted(lan, key=lambda each: each.name != preferred):
        ranked = sorted(interface.addresses, key=lambda a: a.is_lone if a.own.version == 4 else not a.is_stable)
        ipv4 += [each for each in ranked if each.own.version == 4][:1]
        ipv6 += [each for each in ranked if each.own.version == 6 and not each.own.is_link_local]
    return [LanAddress(each.interface, str(each.own.ip), each.own.network) for each in ipv4 + ipv6]


def is_linked(network: Path = Path("/sys/class/net")) -> bool:
    """Return True if a LAN interface has a carrier (cable or Wi-Fi), or if that is unknown."""
    try:
        names = [interface.name for interface in network.iterdir() if is_lan_interface(interface.name)]
    except OSError:
        return True
    return not names or any(_has_carrier(network / name / "carrier") for name in names)


def _has_carrier(file: Path) -> bool:
    try:
        return file.read_text().strip() != "0"
    except OSError as error:
        return error.errno != errno.EINVAL  # EINVAL: the interface is down


def default_interface() -> str | None:
    """Return the interface of the IPv4 default route with the lowest metric."""
    if not IS_LINUX:
        return attachment_of(_source_of_route(_ELSEWHERE) or "").interface or None
    return next((route.interface for route in netlink.default_routes(4)), None)


def routed_versions() -> frozenset[int]:
    """Return the IP versions in which this machine can reach other sites: it has a default route and an address."""
    return frozenset(version for version in (4, 6) if _is_routed(version))


def _is_routed(version: int) -> bool:
    source = _source_of_route(_ELSEWHERE if version == 4 else _ELSEWHERE_IPV6)
    if source is not None:
        return not ip_address(source).is_link_local
    try:  # an exit node's rules block IPv6 for everything but Kairos' own traffic
        return IS_LINUX and bool(netlink.default_routes(version))
    except OSError:  # a sandbox without netlink
        return False


def lan_attachment(towards: Iterable[Address] = ()) -> Attachment:
    """Return the interface and node IP for Kubernetes without a VPN. The first interface that reaches a peer is chosen;
    if none does, the first LAN interface is.

    `towards` are possible peer addresses. Those in a local subnet are preferred to routed ones, because the default
    route may only lead to a virtual machine's NAT. Our own addresses are ignored: in VirtualBox, every machine has
    10.0.2.15.

    The interface's first address is always used, whichever one reaches the peer: a change would restart Kubernetes.
    """
    addresses = lan_addresses()
    ours = {address.host for address in addresses}
    others = [address for address in towards if address.host not in ours]
    used = {mine.interface for mine in addresses if any(mine.is_near(other) for other in others)}
    if not used:
        sources = {_source_of_route(address) for address in others}
        used = {address.interface for address in addresses if address.host in sources}
    for address in addresses:
        if address.interface in used or not used:
            return Attachment(interface=address.interface, node_ip=address.host)
    return Attachment()


def attachment_of(host: str) -> Attachment:
    """Return the interface and node IP for an address of this machine. The result is empty if no interface has it."""
    found = (each.interface for each in interface_addresses() if str(each.own.ip) == host)
    return next((Attachment(interface, host) for interface in found), Attachment())


def lan_attachment_of(host: str) -> Attachment:
    """Return the interface and node IP for a LAN address of this machine. Empty for others, such as an elastic IP.

    A node keeps its saved address, so an interface also counts if only its name is that of a LAN.
    """
    usual = {address.host for address in lan_addresses()}
    for each in interface_addresses():
        is_own = host in usual or not each.is_lone
        if str(each.own.ip) == host and is_own and (is_lan_interface(each.interface) or has_lan_name(each.interface)):
            return Attachment(each.interface, host)
    return Attachment()


def _source_of_route(towards: Address) -> str | None:
    family = socket.AF_INET6 if towards.is_ipv6 else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:  # fails if the kernel has no IPv6
            probe.connect((towards.host, towards.port))  # chooses a route; sends nothing
            return str(probe.getsockname()[0])
    except OSError:
        return None
