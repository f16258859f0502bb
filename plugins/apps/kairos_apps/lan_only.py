"""Finds the applications whose names resolve to an address that the VPN does not reach."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, ip_address

from kairos_apps.listing import Application, applications
from kairos_core import Finding, JobHost, Severity
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.text import clean


def examine_lan_only(host: JobHost, pool: IPv4Network | None = None) -> Iterator[Finding]:
    """Yield one note for all applications whose load balancer has only a private address outside the VPN.

    `pool` is the configured range of the VPN. A bridge without a tunnel knows no other.
    """
    listed = applications(host)
    if not listed or (subnet := _vpn_subnet(host, pool)) is None:
        return
    reachable = [subnet, *_advertised_subnets(host)]
    found = {each.host: address for each in listed if (address := _lan_address(each, reachable))}
    if not found:
        return
    name, address = min(found.items())
    message = f"{clean(name, 253)} resolves to {address}, which is outside the VPN, so it works only in that LAN"
    if len(found) > 1:
        message += f" ({len(found)} applications have such an address)"
    remedy = f"to use it from elsewhere, add a subnet route for {address}/32: see p2p.vpn.routes and accept_routes"
    yield Finding("applications", Severity.NOTE, message, remedy, code="applications-lan-only")


def _vpn_subnet(host: JobHost, pool: IPv4Network | None) -> IPv4Network | None:
    """Return the range of the VPN, or None if that is unknown, or no machine is in the VPN."""
    in_vpn = [each for each in host.cluster_members() if each.is_in_vpn]
    if not in_vpn:
        return None
    if host.vpn_subnet or not host.is_bridge or pool is None:
        return host.vpn_subnet
    # Another overlay may not use `p2p.vpn`.
    return pool if all(ip_address(each.address) in pool for each in in_vpn if each.address) else None


def _lan_address(application: Application, reachable: Sequence[IPv4Network]) -> IPv4Address | None:
    """Return an application's first IPv4 address, unless it has one that works everywhere."""
    addresses = []
    for text in application.addresses:
        with suppress(ValueError):
            addresses.append(IPv4Address(text))
    for address in addresses:
        if address.is_global or any(address in each for each in reachable):
            return None
    return min(addresses, default=None)


def _advertised_subnets(host: JobHost) -> Iterator[IPv4Network]:
    for entry in host.published(VPN_TOPIC).values():
        routes = entry.get("routes")
        for text in routes[:MAX_ROUTES] if isinstance(routes, list) else ():
            with suppress(ValueError):
                if (subnet := IPv4Network(str(text))).prefixlen:  # an exit node leads to the internet
                    yield subnet
