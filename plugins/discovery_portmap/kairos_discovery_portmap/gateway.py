"""The default gateway, from the kernel's routes, and whether it may be asked for ports."""

from __future__ import annotations

import socket
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from kairos_core import interface_addresses, netlink

PORT = 5351
"""The router's UDP port, of PCP and NAT-PMP alike."""

PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))
"""Networks behind a NAT. Sources: RFC 1918 and, for the NAT of a provider, RFC 6598."""


@dataclass(frozen=True, slots=True)
class Gateway:
    """The default gateway, and this machine's address towards it."""

    address: str = ""
    own: str = ""
    objection: str = ""
    """Why it must not be asked; "" where it may be."""


def find_gateway() -> Gateway:
    """Read the default gateway from the kernel. Sends nothing."""
    try:
        gateways = (route.gateway for route in netlink.default_routes(4))
        address = next((str(gateway) for gateway in gateways if isinstance(gateway, IPv4Address)), "")
        hosts = [each.own.ip for each in interface_addresses()]
        reason = objection(address, (host for host in hosts if isinstance(host, IPv4Address)))
        if reason:
            return Gateway(address, objection=reason)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.connect((address, PORT))  # for UDP, only a choice of the source address
            return Gateway(address, udp.getsockname()[0])
    except OSError as error:
        return Gateway(objection=f"the kernel's routes cannot be read: {error.strerror}")


def is_private(host: str) -> bool:
    """Say whether an IP address is behind a NAT."""
    try:
        address = IPv4Address(host)
    except ValueError:
        return False
    return any(address in network for network in PRIVATE)


def objection(gateway: str, own: Iterable[IPv4Address]) -> str:
    """Return why a gateway must not be asked for ports; "" where it may be."""
    if not gateway:
        return "there is no default gateway"
    if not is_private(gateway):
        return f"the default gateway {gateway} is in no private network"
    public = next((address for address in own if address.is_global), None)
    return f"this machine has the public address {public} itself" if public is not None else ""
