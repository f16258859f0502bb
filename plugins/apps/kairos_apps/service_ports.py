"""On a master, keeps the Services off the reserved ports."""

from __future__ import annotations

import time
from collections.abc import Container, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from kairos_apps.controller import RESYNC, Controller
from kairos_apps.port_policies import policies
from kairos_core import ApiServerUnavailableError, EngineError, Finding, JobHost, Severity
from kairos_core.interfaces.job import ReservedPort
from kairos_core.model import Command, Remedy
from kairos_sdk.firewall.reserved_ports import purposes_of, reserved_ports
from kairos_sdk.kubernetes.cache import Query, cache_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.text import clean

CHECK = "reserved ports"

MAX_ITEMS = 3000
"""Ports, addresses or source ranges that are read from one Service."""

MAX_FINDINGS = 10


class Service(NamedTuple):
    """A Service that can be reached from outside the cluster.

    `ports` has the protocol in lower case, and the port. `addresses` are its external ones.
    """

    type: str
    has_class: bool
    ports: tuple[tuple[str, int], ...]
    addresses: tuple[str, ...]
    source_ranges: tuple[IPv4Network, ...]


def read_service(item: Object) -> Service | None:
    """Return the needed parts of a Service, or None if it has only a cluster IP."""
    spec = item.get("spec", {})
    ingress = item.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    addresses = (*(spec.get("externalIPs") or ()), *(each["ip"] for each in ingress if "ip" in each))
    if spec.get("type") not in ("NodePort", "LoadBalancer") and not addresses:
        return None
    ports = tuple((each.get("protocol", "TCP").lower(), each["port"]) for each in (spec.get("ports") or ())[:MAX_ITEMS])
    ranges = spec.get("loadBalancerSourceRanges") or ()
    return Service(
        type=spec.get("type", ""),
        has_class="loadBalancerClass" in spec,
        ports=ports,
        addresses=addresses[:MAX_ITEMS],
        source_ranges=tuple(IPv4Network(each.strip(), strict=False) for each in ranges[:MAX_ITEMS] if ":" not in each),
    )


class ServicePorts(Controller):
    """Runs on every master, so that each one reports the conflicts."""

    def __init__(self, host: JobHost, pool: IPv4Network | None) -> None:
        super().__init__(host)
        self._pool = pool
        self._reserved: list[ReservedPort] = []
        self._shared: list[ReservedPort] = []  # reserved only on the VPN addresses
        self._next_attempt = 0.0
        self._policy_error = ""

    def is_responsible(self) -> bool:
        return self.host.kubeconfig is not None

    async def reconcile(self, client: KubernetesClient) -> Sequence[Finding]:
        services = self.watched("Service", read_service)
        has_host_ports = any(map(_is_balancer, services.values())) and self._has_service_lb()
        if not self._reserved:
            inbound = (await self.host.closed_ports()).inbound
            ports = reserved_ports(self.host.reserved_ports(), inbound)
            self._reserved = [each for each in ports if not each.is_only_in_vpn]
            self._shared = [each for each in ports if each.is_only_in_vpn]
        await self._apply_policies(client)
        findings = list(self._conflicts(services, has_host_ports=has_host_ports))[:MAX_FINDINGS]
        if self._policy_error and has_host_ports:
            self.check_later()
            message = f"Kubernetes does not refuse Services on the nodes' own ports: {self._policy_error}"
            findings.append(
                Finding(
                    CHECK,
                    Severity.NOTE,
                    message,
                    Remedy("check that Kairos supports this version of Kubernetes: ", Command("kubectl version")),
                    code="ports-not-protected",
                )
            )
        return findings

    def _has_service_lb(self) -> bool:
        """Return True if k3s' ServiceLB runs. Its DaemonSets exist also while all their pods are refused."""
        query = Query("apps/v1/DaemonSet", _is_of_service_lb, namespace="kube-system")
        return bool(self.table(cache_of(self.host), query).objects)

    async def _apply_policies(self, client: KubernetesClient) -> None:
        """Write the admission policies, at most once a minute. A restore may have brought back older ones."""
        if time.monotonic() < self._next_attempt:
            return
        try:
            for item in policies(self._reserved, self._pool):
                await self.reverts.apply(client, item)
            self._policy_error = ""
        except ApiServerUnavailableError:
            raise
        except EngineError as error:
            self._policy_error = clean(str(error), 300)
        self._next_attempt = time.monotonic() + RESYNC

    def _conflicts(self, services: Mapping[str, Service], *, has_host_ports: bool) -> Iterator[Finding]:
        reserved = purposes_of(self._reserved)
        shared = purposes_of(self._shared)
        for key, service in sorted(services.items()):
            is_in_vpn = self._pool and any(ip_address(each) in self._pool for each in service.addresses)
            if not is_in_vpn and not (has_host_ports and _is_balancer(service)):
                continue
            namespace, _, name = key.partition("/")
            edit = Command(f"kubectl edit service {name} -n {namespace}")
            if port := _first_port(service, reserved):
                message = f"the Service {key} cannot have port {port[1]}: the nodes need it for {reserved[port]}"
                remedy = Remedy("Change its port, or its type to NodePort: ", edit)
                yield Finding(CHECK, Severity.NOTE, message, remedy, code="service-port-reserved", subject=key)
            elif is_in_vpn and self._shuts_out_vpn(service) and (port := _first_port(service, shared)):
                # kube-proxy filters by source before any translation, and so also what is meant for the node.
                message = (
                    f"the loadBalancerSourceRanges of the Service {key} also restrict port {port[1]} of the nodes' "
                    f"VPN addresses, which they need for {shared[port]}"
                )
                remedy = Remedy(f"Add {self._pool} to them: ", edit)
                yield Finding(CHECK, Severity.NOTE, message, remedy, code="service-restricts-port", subject=key)

    def _shuts_out_vpn(self, service: Service) -> bool:
        if self._pool is None or not service.source_ranges:
            return False
        return not any(each.supernet_of(self._pool) for each in service.source_ranges)


def _first_port(service: Service, among: Container[tuple[str, int]]) -> tuple[str, int] | None:
    return next((port for port in service.ports if port in among), None)


def _is_balancer(service: Service) -> bool:
    """Return True for a Service of the cluster's default load balancer."""
    return service.type == "LoadBalancer" and not service.has_class


def _is_of_service_lb(daemon_set: Object) -> bool | None:
    return daemon_set["metadata"]["name"].startswith("svclb-") or None
