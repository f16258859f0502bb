"""Selects the interfaces for multicast DNS, and the addresses to announce on them. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network, ip_address

from kairos_core import netlink
from kairos_core.host.lan_interfaces import is_lan_interface


@dataclass(frozen=True, slots=True)
class Link:
    """One interface: its subnets, and the packed addresses that we announce there."""

    index: int
    subnets: frozenset[IPv4Network | IPv6Network]
    addresses: frozenset[bytes]

    def has(self, host: IPv4Address | IPv6Address, scope: int) -> bool:
        """Return True if a host is on this link. `scope` is the interface index of an IPv6 link-local address."""
        if host.version == 6 and host.is_link_local:
            return scope == self.index
        return any(host in subnet for subnet in self.subnets)


@dataclass(frozen=True, slots=True)
class Lan:
    """The interfaces and addresses used for multicast DNS. zeroconf is updated only when this value changes."""

    sources: tuple[str | int, ...] = ()
    """The interfaces that zeroconf binds to, each given as one IPv4 address and, for IPv6, an interface index."""

    addresses: tuple[str, ...] = ()
    """The addresses that we announce."""

    names: tuple[str, ...] = ()

    links: tuple[Link, ...] = field(default=(), compare=False)
    """The links that define the neighbors. A change of only these needs no new sockets and no announcement."""

    def addresses_for(self, host: str, scope: int = 0) -> frozenset[bytes]:
        """Return the packed addresses that we announce on a host's link; none if the host is in another network."""
        address = ip_address(host.partition("%")[0])
        if isinstance(address, IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        return frozenset(each for link in self.links if link.has(address, scope) for each in link.addresses)


def lan_of(links: Sequence[netlink.Interface], forced: Sequence[str] = ()) -> Lan:
    """Select the interfaces that are up: those named in `forced`, or else all LAN interfaces."""
    sources: list[str | int] = []
    addresses: list[str] = []
    names: list[str] = []
    chosen: list[Link] = []
    for link in links:
        usable = _reachable(link)
        if not link.is_up or not usable or not _is_chosen(link, forced):
            continue
        names.append(link.name)
        addresses += [str(interface.ip) for interface in usable]
        sources += [str(interface.ip) for interface in usable if interface.version == 4][:1]
        sources += [link.index] * any(interface.version == 6 for interface in usable)
        subnets = frozenset(each.own.network for each in link.addresses)
        chosen.append(Link(link.index, subnets, frozenset(interface.ip.packed for interface in usable)))
    return Lan(tuple(sources), tuple(dict.fromkeys(addresses)), tuple(names), links=tuple(chosen))


def _is_chosen(link: netlink.Interface, forced: Sequence[str]) -> bool:
    if forced:
        return link.name in forced
    return link.is_multicast and is_lan_interface(link.name)


def _reachable(link: netlink.Interface) -> list[IPv4Interface | IPv6Interface]:
    usable = [each for each in link.addresses if each.is_stable and not each.own.ip.is_loopback]
    # A /32 next to a subnet address is an elastic IP, which can move to another node.
    has_subnet = any(each.own.version == 4 and not each.is_lone for each in usable)
    return [each.own for each in usable if not (has_subnet and each.own.version == 4 and each.is_lone)]
