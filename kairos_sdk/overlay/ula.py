"""Derives the VPN's IPv6 addresses: one ULA prefix per network, and one address per leased IPv4 address. No I/O.

    fd | 40 bits of the token | 0000 | 32 zero bits | IPv4 address of the lease       (RFC 4193, section 3.1)

Why the lease and not the peer id: docs/explanation/vpn.md.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, IPv6Network

ULA_PURPOSE = "vpn ula"
"""The label under which the prefix's secret is derived from the token. The 40 public bits do not reveal the token."""


def ula_subnet(secret: bytes) -> IPv6Network:
    """Return the /64 prefix of the network's nodes. The other 65,535 subnets of the /48 are free for subnet routes."""
    return IPv6Network((b"\xfd" + secret[:5] + bytes(10), 64))


def ula_address(subnet: IPv6Network, lease: IPv4Address) -> IPv6Address:
    """Return the IPv6 VPN address that corresponds to a leased IPv4 VPN address."""
    return subnet.network_address + int(lease)
