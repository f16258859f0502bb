"""Reads this machine's LAN addresses (the endpoints that peers try), the LAN MTU, and the connected networks."""

from __future__ import annotations

from dataclasses import dataclass

from kairos_core.host import netlink
from kairos_core.host.lan_addresses import routed_versions
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_core.net.vpn_settings import SHORTEST_PREFIX


@dataclass(frozen=True, slots=True)
class Lan:
    """This machine's LAN addresses (`hosts`, best first), and the connected networks of all its interfaces."""

    hosts: tuple[str, ...] = ()
    mtu: int = 1500
    """Bytes; the smallest MTU of the interfaces that have these addresses."""
    networks: tuple[ConnectedNetwork, ...] = ()
    versions: frozenset[int] = frozenset()
    """The IP versions in which this machine reaches other sites."""


def read_lan(tunnel: str) -> Lan:
    """Return this machine's LAN addresses, MTU and connected networks, excluding those of the tunnel."""
    found = [
        (address.own, interface.mtu)
        for interface in netlink.interfaces()
        if interface.is_up and interface.name != tunnel and is_lan_interface(interface.name)
        for address in interface.addresses
        if address.own.version == 4 or (address.has_global_scope and address.is_stable)
    ]
    found.sort(key=lambda each: (each[0].version, each[0].network.num_addresses == 1))  # an elastic IP comes later
    hosts = dict.fromkeys(str(own.ip) for own, _ in found)
    networks = {
        ConnectedNetwork(route.interface, route.destination)
        for route in netlink.routes()
        if route.kind == netlink.UNICAST and route.gateway is None
        if route.destination.prefixlen >= SHORTEST_PREFIX[route.destination.version]  # not another VPN's 0.0.0.0/1
        if route.interface not in ("lo", tunnel) and route.protocol != netlink.SERVICE_PROTOCOL
    }
    smallest_mtu = min((mtu for _, mtu in found), default=1500)
    return Lan(tuple(hosts), smallest_mtu, tuple(sorted(networks, key=str)), versions=routed_versions())
