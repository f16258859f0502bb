"""Finds the hardware address of this machine's router, which is the same for its neighbours."""

from __future__ import annotations

import socket

from kairos_core.host import netlink
from kairos_core.host.lan_interfaces import is_lan_interface

READ_AGAIN = 300.0
"""Seconds until a known address is read again. A new router may have the IP address of the old one."""


class Router:
    """The default router. Its `mac` is "" if there is none, as with a modem, and on macOS and Windows.

    It sends nothing: the kernel learns the address from the first packet to another site.
    """

    def __init__(self) -> None:
        self.mac = ""
        self._route: netlink.Route | None = None
        self._next_read = 0.0

    def update(self, now: float) -> None:
        """Follow the default route. A router that is switched off keeps its address while the route stays."""
        try:
            route = _default_route()
            if route != self._route:
                self._route = route
                self.mac = ""
            if route and (not self.mac or now >= self._next_read):
                self.mac = _mac_of_gateway(route) or self.mac
                self._next_read = now + READ_AGAIN
        except OSError:  # the system has no netlink, or the interface has just gone
            self.mac = ""


def _default_route() -> netlink.Route | None:
    """Prefer IPv4, so that neighbours agree even if only some have IPv6. A tunnel's router may be anywhere."""
    routes = (*netlink.default_routes(4), *netlink.default_routes(6))
    return next((each for each in routes if each.gateway and is_lan_interface(each.interface)), None)


def _mac_of_gateway(route: netlink.Route) -> str:
    family = socket.AF_INET6 if route.gateway and route.gateway.version == 6 else socket.AF_INET
    return next((each.mac for each in netlink.neighbors(family, route.interface) if each.ip == route.gateway), "")
