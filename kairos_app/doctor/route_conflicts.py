"""Checks the VPN's address pool against the routes of this machine, in all routing tables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kairos_core.host import netlink
from kairos_core.model import Command, Finding, Severity
from kairos_core.net.vpn_settings import VpnSettings
from kairos_sdk.overlay.attachment import check_routes

_CHECK = "VPN routes"


def examine_routes(vpn: VpnSettings) -> Iterator[Finding]:
    """Report other networks that the VPN hides, and routing rules that divert its traffic. Sends no packet."""
    routes = netlink.all_routes()
    overlaps = list(check_routes(vpn, routes))
    yield from overlaps
    if not any(each.interface == vpn.interface and each.destination == vpn.pool for each in routes):
        return  # the VPN is down, which the agent reports
    diverted = list(_diverted(vpn, routes))
    for route in diverted:
        if route is None or route.table != netlink.MAIN_TABLE:
            where = f"sends it to {route.interface} (table {route.table})" if route else "rejects it"
            message = f"traffic for {vpn.pool} does not reach {vpn.interface}: a routing rule {where}"
            yield Finding(
                _CHECK,
                Severity.WRONG,
                message,
                Command(f"ip rule add to {vpn.pool} lookup main"),
                code="vpn-traffic-diverted",
            )
            return
    if not diverted and not overlaps:
        yield Finding(
            _CHECK, Severity.OK, f"the kernel routes the VPN subnet {vpn.pool} to the interface {vpn.interface}"
        )


def _diverted(vpn: VpnSettings, routes: Iterable[netlink.Route]) -> Iterator[netlink.Route | None]:
    """Look up sample addresses of the VPN pool in the kernel, and yield each route that bypasses the VPN."""
    own = {each.own.ip for each in netlink.interface_addresses()}
    inside = (each.destination for each in routes if each.table not in (netlink.MAIN_TABLE, netlink.LOCAL_TABLE))
    samples = {vpn.pool[1], vpn.pool[-2]} | {each[min(1, each.num_addresses - 1)] for each in inside}
    for address in sorted((each for each in samples - own if each in vpn.pool), key=int):
        route = netlink.route_to(address)
        if route is None or route.interface != vpn.interface:
            yield route
