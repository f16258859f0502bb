"""The jobs `load-balancers`, `service-ports` and `zones`. Only masters load their code."""
# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kairos_core import Finding, Job, JobHost, VpnSettings

if TYPE_CHECKING:
    from kairos_apps.controller import Controller


class LoadBalancersJob(Job):
    """Gives LoadBalancer Services the nodes' VPN addresses, unless the cluster has something else for them."""

    def __init__(self, settings: VpnSettings | None = None) -> None:
        self._pool = (settings or VpnSettings()).pool
        self._controller: Controller | None = None

    async def run(self, host: JobHost) -> None:
        await host.wait_until(lambda: host.kubeconfig and self._is_in_pool(host))
        from kairos_apps.load_balancers import LoadBalancers

        self._controller = LoadBalancers(host, host.vpn_subnet or self._pool)
        await self._controller.run()

    def _is_in_pool(self, host: JobHost) -> bool:
        """An address outside the pool would look like another controller's, and would never be withdrawn."""
        me = host.me
        return me.is_in_vpn and ip_address(str(me.address)) in (host.vpn_subnet or self._pool)

    def examine(self) -> Sequence[Finding]:
        return self._controller.findings if self._controller else ()


class ServicePortsJob(Job):
    """Lists the ports that Services open on the nodes, and keeps Services off the ports that the nodes need."""

    def __init__(self, settings: VpnSettings | None = None) -> None:
        vpn = settings or VpnSettings()
        self._pool = vpn.pool if vpn.create and vpn.use else None
        self._controller: Controller | None = None

    async def run(self, host: JobHost) -> None:
        await host.wait_until(lambda: host.kubeconfig and host.me.address)
        from kairos_apps.service_ports import ServicePorts

        pool = (host.vpn_subnet or self._pool) if self._pool else None
        self._controller = ServicePorts(host, pool)
        await self._controller.run()

    def examine(self) -> Sequence[Finding]:
        return self._controller.findings if self._controller else ()


class ZonesJob(Job):
    """Labels each Node with its machine's site as its zone."""

    def __init__(self) -> None:
        self._controller: Controller | None = None

    async def run(self, host: JobHost) -> None:
        await host.wait_until(lambda: host.kubeconfig and any(member.site for member in host.cluster_members()))
        from kairos_apps.zones import Zones

        self._controller = Zones(host)
        await self._controller.run()

    def examine(self) -> Sequence[Finding]:
        return self._controller.findings if self._controller else ()
