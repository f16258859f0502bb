"""Tells the addresses and domains of the internet from those of private networks. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from kairos_core.host.lan_addresses import LanAddress

_PRIVATE_NETWORKS = (
    *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"),  # RFC 1918
    "100.64.0.0/10",  # RFC 6598; Tailscale uses it
    *("169.254.0.0/16", "fe80::/10"),  # link-local
    "fc00::/7",  # RFC 4193
)

_PRIVATE_DOMAINS = (
    ".kairos",
    *(".home.arpa", ".internal", ".invalid", ".local", ".localhost", ".test"),  # reserved
    *(".corp", ".home", ".intranet", ".lan", ".localdomain", ".private"),  # usual in LANs, and not delegated
)


def is_public_address(host: str) -> bool:
    """Return True for an IP address that the internet routes."""
    return ip_address(host.partition("%")[0]).is_global


def is_public_domain(host: str) -> bool:
    """Return True if the public DNS can have this name, which may be a wildcard."""
    return "." in host and not host.lower().endswith(_PRIVATE_DOMAINS)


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
    return list(dict.fromkeys((*map(ip_network, _PRIVATE_NETWORKS), *prefixes)))
