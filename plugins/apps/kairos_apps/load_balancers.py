"""Writes the live nodes' VPN addresses into the status of LoadBalancer Services. kube-proxy then serves them.

It takes over that port of each address, on every node. So a port that the nodes need must never be handed out.
Source: kubernetes.io, reference/networking/virtual-ips.
"""

from __future__ import annotations

import asyncio
import errno
import re
import socket
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from kairos_apps.controller import RETRY, Controller, internal_addresses, is_in_cloud
from kairos_apps.other_balancers import BINDINGS, SYSTEM_PODS, installed_program
from kairos_apps.port_holders import MAX_PORTS, Request, decide
from kairos_core import EngineError, Finding, JobHost, Severity
from kairos_core.model import Command, Remedy
from kairos_sdk.firewall.reserved_ports import purposes_of, reserved_ports
from kairos_sdk.kubernetes.cache import Cache, Query, findings_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.ownership import FieldConflictError
from kairos_sdk.text import clean

CHECK = "load balancers"

NODE_PORTS = range(30000, 32768)
"""Kubernetes' default range of node ports."""

RECORD = "kairos-ports"
"""The ConfigMap in kube-system that has the ports of each Service, under the key NAMESPACE.NAME."""

MAX_FINDINGS = 10
"""Services of one namespace that get a finding each. One more finding counts the others."""

_IPVS = re.compile(r"""\bmode"?: *["']?ipvs""")
_CHANGE_PORT = "Change its port, or its type to NodePort"


class Service(NamedTuple):
    """The parts of a LoadBalancer Service that matter here. `ports` is text such as "TCP/80 TCP/443"."""

    created: str
    ports: str
    is_local: bool
    has_ipv4: bool
    requested: str
    addresses: list[str]


class Node(NamedTuple):
    """The parts of a Node that matter here."""

    addresses: list[str]
    is_ready: bool
    is_in_cloud: bool


class Problem(NamedTuple):
    """A problem of a Service, as the rest of a sentence that starts with its name."""

    message: str
    advice: str = _CHANGE_PORT


class _Write(NamedTuple):
    service: Service
    addresses: list[str]
    time: float
    error: str


def _is_ipvs(config_map: Object) -> bool:
    return _IPVS.search("".join((config_map.get("data") or {}).values())) is not None


_PROXY = Query("ConfigMap", _is_ipvs, namespace="kube-system", fields="metadata.name=kube-proxy")


class LoadBalancers(Controller):
    """Assigns addresses to the Services that have none, or only addresses of the VPN's `pool`.

    If a Service is edited to have the API's port, it takes that port of the VPN address until we withdraw it. The
    shared cache connects to that address. So whatever is needed for a withdrawal is read through loopback.
    """

    def __init__(self, host: JobHost, pool: IPv4Network) -> None:
        super().__init__(host)
        self._pool = pool
        self._reserved: set[int] = set()
        self._loopback = Cache(self._connect)
        self._writes: dict[str, _Write] = {}

    def adapt(self, kubeconfig: str) -> str:
        return re.sub(r"(?<=server: https://)\S+(?=:\d+)", "127.0.0.1", kubeconfig)

    async def reconcile(self, client: KubernetesClient) -> Sequence[Finding]:
        table = self.table(self._loopback, Query("Service", self._managed_service))
        services = dict(table.objects)
        unreadable = table.problems.keys() - services.keys()
        self._writes = {key: write for key, write in self._writes.items() if key in services}
        record = await client.get("ConfigMap", "kube-system", RECORD)
        if not services and not _ports_in(record):
            return findings_of(table, time.monotonic())
        proxies = list(self.table(self._loopback, _PROXY).objects.values())
        if not proxies:
            return _left_to("the engine")
        if other := await self._other_implementation(client):
            self.check_later()  # its ServiceAccount is not watched
            return _left_to(other)

        held, problems = await self._decide(services, _ports_in(record), unreadable, is_ipvs=any(proxies))
        for key in _namespaces_in_turn(services):
            if key in problems:
                problems |= await self._write(client, key, services[key], [])
        if any(node.is_in_cloud for node in self.watched("Node", _node).values()):
            return _left_to("the cloud provider")
        problems = await self._record(client, record, held) | problems
        problems |= await self._assign(client, {key: services[key] for key in services.keys() - problems.keys()})
        if problems:
            self.check_later()  # a program of this machine may release a port
        return [*findings_of(table, time.monotonic()), *_findings(problems)]

    def _managed_service(self, service: Object) -> Service | None:
        spec = service["spec"]
        ingress = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
        if spec.get("type") != "LoadBalancer" or spec.get("loadBalancerClass"):
            return None
        if not all("ip" in each and ip_address(each["ip"]) in self._pool for each in ingress):
            return None
        ports = spec["ports"][: MAX_PORTS + 1]  # enough to be refused
        return Service(
            created=service["metadata"]["creationTimestamp"],
            ports=" ".join(f"{each['protocol']}/{each['port']}" for each in ports),
            is_local=spec.get("externalTrafficPolicy") == "Local",
            has_ipv4="IPv4" in spec.get("ipFamilies", ("IPv4",)),
            requested=clean(spec.get("loadBalancerIP", ""), 50),
            addresses=[each["ip"] for each in ingress],
        )

    async def _other_implementation(self, client: KubernetesClient) -> str:
        """Return the name of another program that assigns addresses in this cluster, or ""."""
        if programs := self.table(self._loopback, SYSTEM_PODS).objects:
            return min(programs.values())
        return await installed_program(client, list(self.table(self._loopback, BINDINGS).objects.values()))

    async def _decide(
        self, services: Mapping[str, Service], held: Mapping[str, str], unreadable: set[str], *, is_ipvs: bool
    ) -> tuple[dict[str, str], dict[str, Problem]]:
        """Return the ports that each Service has from now on, and the Services that must have no address."""
        if not self._reserved:
            ports = reserved_ports(self.host.reserved_ports(), (await self.host.closed_ports()).inbound)
            self._reserved = {*NODE_PORTS, *(number for _, number in purposes_of(ports))}
        # In this mode, every node would take the other nodes' addresses as its own.
        if is_ipvs:
            problem = Problem("has no address: kube-proxy runs in IPVS mode", "Change its type to NodePort")
            return dict(held), dict.fromkeys(services, problem)
        requests = {
            key: Request(service.created, service.ports, bool(service.addresses))
            for key, service in services.items()
            if service.has_ipv4
        }
        requests |= {key: Request("", held[key], is_served=True) for key in unreadable & held.keys()}
        address = self.host.me.address or ""

        def check(port: str) -> str:
            protocol, _, number = port.partition("/")
            if int(number) in self._reserved or _is_listening(address, protocol, int(number)):
                return f"the nodes themselves use port {number}"
            return ""

        decision = await asyncio.to_thread(decide, requests, held, check)  # it may probe thousands of ports
        problems = {key: Problem(f"has no address: {reason}") for key, reason in decision.refusals.items()}
        for key in services.keys() - requests.keys():
            problems[key] = Problem("has no address: it has only IPv6", "Set its ipFamilyPolicy to PreferDualStack")
        return decision.held, problems

    async def _record(
        self, client: KubernetesClient, record: Object | None, held: Mapping[str, str]
    ) -> dict[str, Problem]:
        """Save the holders, unless another master was faster. Return the Services that must wait for that."""
        before = _ports_in(record)
        changed = [key for key in before.keys() | held.keys() if before.get(key) != held.get(key)]
        if not changed:
            return {}
        data = {key.replace("/", "."): held.get(key) for key in changed}
        try:
            if record is None:
                metadata = {"name": RECORD, "namespace": "kube-system"}
                await client.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
            else:
                await client.amend(record, {"data": data})
        except EngineError as error:
            self.retry_soon()
            problem = Problem(f"waits until its ports are recorded: {clean(str(error), 400)}", "")
            return {key: problem for key in changed if key in held}
        return {}

    async def _assign(self, client: KubernetesClient, services: Mapping[str, Service]) -> dict[str, Problem]:
        live = {each.address for each in self.machines() if each.alive and each.is_in_vpn}
        nodes = self.watched("Node", _node)
        usable = {name: live.intersection(node.addresses) for name, node in nodes.items() if node.is_ready}
        with_pods: dict[str, set[str]] = {}
        if any(service.is_local for service in services.values()):
            for key, names in self.watched("EndpointSlice", _ready_nodes).values():
                with_pods.setdefault(key, set()).update(names)
        of_all_nodes = _addresses_of(usable, usable)
        problems = {}
        for key in _namespaces_in_turn(services):
            service = services[key]
            found = of_all_nodes
            if service.is_local:  # the other nodes would drop its traffic
                found = _addresses_of(with_pods.get(key, ()), usable)
            addresses = found
            if service.requested:
                addresses = [service.requested] if service.requested in found else []
            if found and not addresses:
                message = f"has no address: no node that can serve it has the VPN address {service.requested}"
                problems[key] = Problem(message, "Change or remove its loadBalancerIP")
            problems |= await self._write(client, key, service, addresses)
            await asyncio.sleep(0)
        return problems

    async def _write(
        self, client: KubernetesClient, key: str, service: Service, addresses: list[str]
    ) -> dict[str, Problem]:
        """Give a Service these addresses. Return its problem if that fails."""
        if addresses == service.addresses:
            self._writes.pop(key, None)
            return {}
        self.retry_soon()
        last = self._writes.get(key)
        # Other Services' changes must not repeat a write that has failed, or that the watch has not shown yet.
        if last is None or (last.service, last.addresses) != (service, addresses) or _is_due(last):
            namespace, _, name = key.partition("/")
            status = {"loadBalancer": {"ingress": [{"ip": each} for each in addresses]}}
            reason = ""
            try:
                if not addresses:  # a withdrawal protects the nodes' own ports, so it is never given up
                    self.reverts.forget(key)
                with self.reverts.counting(key, (service.created, addresses)):
                    await client.patch_status("Service", namespace, name, status)
            except FieldConflictError as error:
                reason = f"{error}. If another load balancer serves it, give it a loadBalancerClass"
            except EngineError as error:
                reason = clean(str(error), 400)
            last = _Write(service, addresses, time.monotonic(), reason)
            self._writes[key] = last
        return {key: Problem(f"has outdated addresses: {last.error}", "")} if last.error else {}


def _addresses_of(nodes: Iterable[str], usable: Mapping[str, Iterable[str | None]]) -> list[str]:
    return sorted({address for name in nodes for address in usable.get(name, ()) if address}, key=ip_address)


def _is_due(write: _Write) -> bool:
    return time.monotonic() - write.time >= RETRY


def _ports_in(record: Object | None) -> dict[str, str]:
    """Return the recorded ports by NAMESPACE/NAME. A ConfigMap's key cannot have a slash, nor these names a dot."""
    return {key.replace(".", "/"): ports for key, ports in (record or {}).get("data", {}).items()}


def _namespaces_in_turn(services: Mapping[str, Service]) -> list[str]:
    """Return the first Service of each namespace, then the second: none has to wait for all those of another."""
    counts: Counter[str] = Counter()
    turns = {}
    for key in sorted(services):
        namespace = key.partition("/")[0]
        counts[namespace] += 1
        turns[key] = counts[namespace]
    return sorted(turns, key=turns.__getitem__)


def _left_to(other: str) -> list[Finding]:
    return [Finding(CHECK, Severity.OK, f"LoadBalancer Services are left to {other}")]


def _findings(problems: Mapping[str, Problem]) -> Iterator[Finding]:
    counts: Counter[str] = Counter()
    for key, problem in sorted(problems.items()):
        namespace, _, name = key.partition("/")
        counts[namespace] += 1
        if counts[namespace] <= MAX_FINDINGS:
            edit = Command(f"kubectl edit service {name} -n {namespace}")
            remedy = Remedy(f"{problem.advice}: ", edit) if problem.advice else ""
            yield Finding(
                CHECK,
                Severity.NOTE,
                f"the Service {key} {problem.message}",
                remedy,
                code="load-balancer-no-address",
                subject=key,
            )
    for namespace, count in counts.items():
        if count > MAX_FINDINGS:
            message = f"{count - MAX_FINDINGS} more Services in the namespace {namespace} have a problem"
            yield Finding(
                CHECK,
                Severity.NOTE,
                message,
                Command(f"kubectl get services -n {namespace}"),
                code="more-load-balancer-problems",
                subject=namespace,
            )


def _node(node: Object) -> Node:
    conditions = node.get("status", {}).get("conditions", ())
    is_ready = any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)
    return Node(internal_addresses(node), is_ready, is_in_cloud(node))


def _ready_nodes(endpoint_slice: Object) -> tuple[str, set[str]]:
    """Return an EndpointSlice's Service as NAMESPACE/NAME, and the nodes of its ready pods."""
    metadata = endpoint_slice["metadata"]
    endpoints = endpoint_slice.get("endpoints") or ()
    service = metadata.get("labels", {}).get("kubernetes.io/service-name")
    nodes = {each.get("nodeName", "") for each in endpoints if each.get("conditions", {}).get("ready", True)}
    return f"{metadata['namespace']}/{service}", nodes


def _is_listening(address: str, protocol: str, port: int) -> bool:
    """Return True if a program of this machine has a port, such as the agent, or SSH on another port than 22."""
    is_udp = protocol == "UDP"
    with socket.socket(type=socket.SOCK_DGRAM if is_udp else socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, not is_udp)  # closed connections do not count
        try:
            probe.bind((address, port))
        except OSError as error:
            return error.errno == errno.EADDRINUSE
    return False
