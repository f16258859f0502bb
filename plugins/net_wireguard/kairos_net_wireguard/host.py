"""Reads this machine's LAN addresses, networks and MTU."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from kairos_core import ConnectedNetwork, Prefix, is_lan_interface, keep_old_names, netlink

keep_old_names(__name__)

_ETHERNET_MTU = 1500


@dataclass(frozen=True, slots=True)
class Lan:
    """This machine's LAN addresses, the smallest MTU of its LAN interfaces, and the subnets of all its interfaces."""

    hosts: tuple[str, ...] = ()
    mtu: int = _ETHERNET_MTU
    networks: Mapping[Prefix, str] = field(default_factory=dict)  # each with its interface

    @property
    def connected(self) -> tuple[ConnectedNetwork, ...]:
        return tuple(ConnectedNetwork(interface, prefix) for prefix, interface in self.networks.items())


def read_lan(tunnel: str) -> Lan:
    """Return this machine's LAN addresses, MTU and networks, excluding those of the tunnel."""
    others = [each for each in netlink.interfaces() if each.name not in ("lo", tunnel)]
    found = [(address, each.mtu) for each in others for address in each.addresses if not address.own.is_link_local]
    found.sort(key=lambda pair: pair[0].own.version)
    lan = {str(each.own.ip): mtu for each, mtu in found if is_lan_interface(each.interface) and not each.is_lone}
    networks = {each.own.network: each.interface for each, _ in found}
    return Lan(tuple(lan), min(lan.values(), default=_ETHERNET_MTU), networks)
