"""Tells the addresses of the internet from those of private networks. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from kairos_core.host.lan_addresses import LanAddress

SHARED_ADDRESSES = ip_network("100.64.0.0/10")
"""Providers use these behind their NAT (RFC 6598), and so does Tailscale."""

_PRIVATE_IPV4 = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))  # RFC 1918

_PRIVATE_NETWORKS = (
    *_PRIVATE_IPV4,
    SHARED_ADDRESSES,
    *map(ip_network, ("169.254.0.0/16", "fe80::/10")),  # link-local
    ip_network("fc00::/7"),  # RFC 4193
)


def is_public_address(host: str) -> bool:
    """Return True for an IP address that the internet routes."""
    return ip_address(host.partition("%")[0]).is_global


def has_private_ipv4(lan: Iterable[LanAddress], interface: str) -> bool:
    """Return True if an interface has an address of RFC 1918."""
    own = [ip_address(each.host) for each in lan if each.interface == interface and ":" not in each.host]
    return any(address in network for address in own for network in _PRIVATE_IPV4)


def public_addresses(lan: Iterable[LanAddress]) -> list[str]:
    """Return those of a machine's addresses that the internet routes."""
    return [each.host for each in lan if is_public_address(each.host)]


def private_networks(lan: Sequence[LanAddress]) -> list[IPv4Network | IPv6Network]:
    """Return the source addresses that do not belong to the internet, for a machine with these addresses.

    A LAN with private IPv4 addresses often has a public IPv6 prefix. Beside a public IPv4 address, such a prefix does
    not count: it may include the provider's other customers.
    """
    ipv4 = [each for each in lan if ":" not in each.host]
    behind_nat = {each.interface for each in ipv4} - {each.interface for each in ipv4 if is_public_address(each.host)}
    prefixes = [
        each.network for each in lan if each.network and each.interface in behind_nat and is_public_address(each.host)
    ]
    return list(dict.fromkeys((*_PRIVATE_NETWORKS, *prefixes)))
