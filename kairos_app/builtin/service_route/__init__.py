"""The built-in plugin `service_route`: lets a node without a default route reach the cluster's Services.

The kernel needs a route to a Service's address before kube-proxy replaces that address. So it does not matter where
the route leads. Source: docs.k3s.io, installation/airgap.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from ipaddress import ip_address, ip_network

from kairos_core import EngineState, Finding, Job, JobHost, Register, Severity, hookimpl, netlink
from kairos_core.host.lan_addresses import LanAddress, lan_addresses
from kairos_core.model import FindingKind

PROTOCOL = netlink.SERVICE_PROTOCOL
"""Marks our routes: `ip route show proto 77`."""

METRIC = 1 << 30
"""Any other route to the same network wins, and can be added without a conflict."""

INTERVAL = 30.0
"""Seconds between two checks, unless an address changes."""

_NO_SERVICE_ROUTE = FindingKind("no-service-route", is_per_machine=True)
_log = logging.getLogger(__name__)


@hookimpl
def register_job(register: Register[Job]) -> None:
    register("service-route", ServiceRouteJob)


class ServiceRouteJob(Job):
    """Routes each network of Kubernetes to the LAN, while no other route covers it. The routes outlive the agent."""

    def __init__(self) -> None:
        self._error = ""

    def examine(self) -> Sequence[Finding]:
        if not self._error:
            return ()
        message = f"there is no default route, and Kairos cannot add a route to the cluster's Services: {self._error}"
        remedy = "add a default route. Its router need not exist"
        return [Finding("default route", Severity.NOTE, message, remedy, kind=_NO_SERVICE_ROUTE)]

    async def run(self, host: JobHost) -> None:
        if host.engine is None:
            return
        await host.wait_until(lambda: host.engine_state is not EngineState.ABSENT)
        cluster = await host.closed_ports()
        try:
            with closing(netlink.Monitor()) as monitor:
                while cluster.inbound.networks:
                    self._converge(cluster.inbound.networks, cluster.interface)
                    await monitor.wait(INTERVAL)
        finally:
            if not host.is_needed:
                self.remove()

    def remove(self) -> Sequence[str]:
        with suppress(OSError):
            return [f"removed the route to {route.destination}" for route in _delete_routes(keep=())]
        return ()

    def _converge(self, networks: Sequence[str], vpn: str) -> None:
        try:
            present = netlink.routes()
            # A machine with only IPv6 has its one IPv4 address in the VPN.
            addresses = netlink.interface_addresses()
            in_vpn = [LanAddress(vpn, str(each.own.ip)) for each in addresses if each.interface == vpn]
            wanted = list(missing_routes(networks, present, (*lan_addresses(), *in_vpn)))
            _delete_routes(keep=wanted)
            for route in wanted:
                if route not in present:
                    netlink.add_route(route, overwrite=True)
                    _log.info("there is no default route, so %s is routed to %s", route.destination, route.interface)
        except OSError as error:
            self._error = error.strerror or str(error)
        else:
            self._error = ""


def missing_routes(
    networks: Iterable[str], present: Iterable[netlink.Route], own: Sequence[LanAddress]
) -> Iterator[netlink.Route]:
    """Yield a route for each network that no other program's route covers, at the first suitable own address."""
    others = [each.destination for each in present if each.protocol != PROTOCOL]
    for network in (ip_network(each, strict=False) for each in networks):
        is_covered = any(network[0] in other and other.prefixlen <= network.prefixlen for other in others)
        interface = next((each.interface for each in own if ip_address(each.host).version == network.version), None)
        if interface and not is_covered:
            yield netlink.Route(interface, network, metric=METRIC, protocol=PROTOCOL)


def _delete_routes(keep: Sequence[netlink.Route]) -> list[netlink.Route]:
    stale = [route for route in netlink.routes() if route.protocol == PROTOCOL and route not in keep]
    for route in stale:
        netlink.delete_route(route)
    return stale
