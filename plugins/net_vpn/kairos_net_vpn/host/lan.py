"""Reads this machine's LAN addresses (the endpoints that peers try), the LAN MTU, and the connected networks."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address

from kairos_core import ConnectedNetwork, interface_addresses, is_lan_interface, netlink


@dataclass(frozen=True, slots=True)
class Lan:
    """This machine's LAN addresses (`hosts`, best first), and the connected networks of all its interfaces."""

    hosts: tuple[str, ...]
    mtu: int
    """Bytes; the smallest MTU of the interfaces that have these addresses."""
    networks: tuple[ConnectedNetwork, ...] = ()


def read_lan(tunnel: str) -> Lan:
    """Return this machine's LAN addresses, MTU and connected networks, excluding those of the tunnel."""
    found = [
        (address.own, interface.mtu)
        for interface in netlink.interfaces()
        if interface.is_up and interface.name != tunnel and is_lan_interface(interface.name)
        for address in interface.addresses
        if address.own.version == 4 or (address.has_global_scope and address.is_stable)
    ]
    hosts = dict.fromkeys(str(own.ip) for own, _ in sorted(found, key=lambda each: each[0].version))
    networks = {
        ConnectedNetwork(route.interface, route.destination)
        for route in netlink.routes()
        if route.kind == netlink.UNICAST and route.gateway is None and route.destination.prefixlen
        if route.interface not in ("lo", tunnel)
    }
    return Lan(tuple(hosts), min((mtu for _, mtu in found), default=1500), tuple(sorted(networks, key=str)))


def interface_of(address: IPv4Address, tunnel: str) -> str | None:
    """Return the interface, other than the tunnel, that has this IPv4 address, or None."""
    found = (each.interface for each in interface_addresses() if each.own.ip == address and each.interface != tunnel)
    return next(found, None)


def is_up(interface: str) -> bool:
    """Return True if the interface exists and is up."""
    found = netlink.find_interface(interface)
    return found is not None and found.is_up
