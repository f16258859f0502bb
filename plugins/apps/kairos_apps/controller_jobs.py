"""The jobs `load-balancers`, `service-ports` and `zones`. Only masters load their code."""

from ipaddress import ip_address

from kairos_core import JobHost, VpnSettings
from kairos_core.interfaces.supervision import JobWithParts, Supervisor
lazy from kairos_apps.load_balancers import LoadBalancers
lazy from kairos_apps.service_ports import ServicePorts
lazy from kairos_apps.zones import Zones


class LoadBalancersJob(JobWithParts):
    """Gives LoadBalancer Services the nodes' VPN addresses, unless the cluster has something else for them."""

    name = "load-balancers"

    def __init__(self, settings: VpnSettings | None = None) -> None:
        self._pool = (settings or VpnSettings()).pool

    def start_parts(self, supervisor: Supervisor) -> None:
        host = supervisor.host
        supervisor.add_when(
            "controller",
            condition=lambda: host.kubeconfig and self._is_in_pool(host),
            create=lambda: LoadBalancers(host, host.vpn_subnet or self._pool),
        )

    def _is_in_pool(self, host: JobHost) -> bool:
        """An address outside the pool would look like another controller's, and would never be withdrawn."""
        me = host.me
        return me.is_in_vpn and ip_address(str(me.address)) in (host.vpn_subnet or self._pool)


class ServicePortsJob(JobWithParts):
    """Keeps Services off the ports that the nodes need."""

    name = "service-ports"

    def __init__(self, settings: VpnSettings | None = None) -> None:
        vpn = settings or VpnSettings()
        self._pool = vpn.pool if vpn.create and vpn.use else None

    def start_parts(self, supervisor: Supervisor) -> None:
        host = supervisor.host
        supervisor.add_when(
            "controller",
            condition=lambda: host.kubeconfig and host.me.address,
            create=lambda: self._create(host),
        )

    def _create(self, host: JobHost) -> ServicePorts:
        _keep_list_for_0_9(host)
        return ServicePorts(host, (host.vpn_subnet or self._pool) if self._pool else None)


def _keep_list_for_0_9(host: JobHost) -> None:
    """Without a master's list, a machine of 0.9.0 opens all node ports. So the last list stays, or an empty one."""
    entry = host.cluster_entries("service-ports").get(host.me.peer, {"open": []})
    host.publish("service-ports", {**entry, "is_stale": True})


class ZonesJob(JobWithParts):
    """Labels each Node with its machine's site as its zone."""

    name = "zones"

    def start_parts(self, supervisor: Supervisor) -> None:
        host = supervisor.host
        supervisor.add_when(
            "controller",
            condition=lambda: host.kubeconfig and any(member.site for member in host.cluster_members()),
            create=lambda: Zones(host),
        )
