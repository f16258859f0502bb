"""Lists what a cluster serves on its nodes' ports: Services, host ports, and the hosts of its ingress controller."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from kairos_sdk.kubernetes.client import KubernetesClient, Object

_WEB_PORTS = (80, 443)

_NOT_OF_SERVICE_LB = "!svccontroller.k3s.cattle.io/svcname"
"""Leaves out the pods whose host ports carry k3s' LoadBalancer Services."""

_INGRESS = "networking.k8s.io/v1/Ingress"
_HTTP_ROUTE = "gateway.networking.k8s.io/v1/HTTPRoute"
_TRAEFIK_ROUTE = "traefik.io/v1alpha1/IngressRoute"
_TRAEFIK_HOST = re.compile(r"Host(?:Regexp)?\(`([^`]+)`")


class ServedPort(NamedTuple):
    """A port such as "443/tcp", and its `owner`: "the Service default/db". A web port leads to 80 or 443."""

    port: str
    owner: str
    is_web: bool = False


async def served_ports(client: KubernetesClient) -> list[ServedPort]:
    """Return the ports of the nodes that lead to a Service or a pod. Raises EngineError."""
    found = [port async for service in client.scan("Service") for port in _of_service(service)]
    return found + [port async for pod in client.scan("Pod", _NOT_OF_SERVICE_LB) for port in _of_pod(pod)]


async def served_hosts(client: KubernetesClient) -> list[str]:
    """Return the host names that ingress controllers serve, and the objects for any host. Raises EngineError."""
    found: set[str] = set()
    for kind in (_INGRESS, _HTTP_ROUTE, _TRAEFIK_ROUTE):
        if await client.has_kind(kind):
            async for item in client.scan(kind):
                anywhere = f"the {kind.rpartition('/')[2]} {_name(item)} (any host)"
                found.update(host or anywhere for host in _hosts(item.get("spec") or {}) or [""])
    return sorted(found)


def _of_service(service: Object) -> Iterator[ServedPort]:
    spec = service.get("spec") or {}
    owner = f"the Service {_name(service)}"
    has_own_port = spec.get("type") == "LoadBalancer" or spec.get("externalIPs")
    for each in spec.get("ports") or ():
        numbers = (each["port"] if has_own_port else 0, each.get("nodePort"))
        yield from (_served(number, each, owner, each["port"]) for number in numbers if number)


def _of_pod(pod: Object) -> Iterator[ServedPort]:
    """No rule affects a pod in the host's network."""
    spec = pod.get("spec") or {}
    if spec.get("hostNetwork") or pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return
    for container in (*spec.get("initContainers", ()), *spec.get("containers", ())):
        for each in container.get("ports") or ():
            if number := each.get("hostPort"):
                yield _served(number, each, f"the pod {_name(pod)}", number)


def _served(number: int, entry: Object, owner: str, leads_to: int) -> ServedPort:
    return ServedPort(f"{number}/{entry.get('protocol', 'TCP').lower()}", owner, leads_to in _WEB_PORTS)


def _hosts(spec: Object) -> list[str]:
    """Return the hosts of an Ingress, an HTTPRoute or an IngressRoute, with "" for any host."""
    if "routes" in spec:
        return [host for each in spec["routes"] for host in _TRAEFIK_HOST.findall(each.get("match", "")) or [""]]
    if "hostnames" in spec:
        return list(spec["hostnames"])
    return [each.get("host", "") for each in spec.get("rules") or ()] + [""] * ("defaultBackend" in spec)


def _name(item: Object) -> str:
    return f"{item['metadata']['namespace']}/{item['metadata']['name']}"
