"""Finds the default gateway, and decides whether to request port mappings from it."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from kairos_core import interface_addresses, netlink

PORT = 5351
"""The router's UDP port for both PCP and NAT-PMP."""

PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))
"""Address ranges used behind a NAT. Sources: RFC 1918 and, for carrier-grade NAT, RFC 6598."""

VARIABLE = "KAIROS_PORTMAP"
"""An environment variable of the agent. Any value except `on` disables port mapping, so a misspelled `off` does too."""


@dataclass(frozen=True, slots=True)
class Gateway:
    """The default gateway, and the source address that this machine uses to reach it."""

    address: str = ""
    own: str = ""
    objection: str = ""
    """Why port mappings must not be requested from this gateway; "" if they may be."""


def find_gateway() -> Gateway:
    """Read the default gateway from the kernel. Sends nothing."""
    try:
        gateways = (route.gateway for route in netlink.default_routes(4))
        address = next((str(gateway) for gateway in gateways if isinstance(gateway, IPv4Address)), "")
        hosts = [each.own.ip for each in interface_addresses()]
        reason = objection(address, (host for host in hosts if isinstance(host, IPv4Address)))
        if reason:
            return Gateway(address, objection=reason)
        return Gateway(address, source_address(address))
    except OSError as error:
        return Gateway(objection=f"cannot read the routing table: {error.strerror}")


def source_address(gateway: str) -> str:
    """Return this machine's address on the link to a gateway. Sends nothing. Raises OSError."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.connect((gateway, PORT))
        return str(udp.getsockname()[0])


def is_private(host: str) -> bool:
    """Return True if an IPv4 address is in a range that is used behind a NAT."""
    try:
        address = IPv4Address(host)
    except ValueError:
        return False
    return any(address in network for network in PRIVATE)


def objection(gateway: str, own: Iterable[IPv4Address]) -> str:
    """Return the reason not to request port mappings from a gateway, or "" if requests are allowed."""
    if not gateway:
        return "there is no default gateway"
    if not is_private(gateway):
        return f"the default gateway {gateway} is not a private address"
    public = next((address for address in own if address.is_global), None)
    return f"this machine has the public address {public} itself" if public is not None else ""


def is_allowed(environment: Mapping[str, str]) -> bool:
    """Return True if port mapping is enabled. Check this before sending anything to the router."""
    return environment.get(VARIABLE, "").strip().lower() in ("", "on")
