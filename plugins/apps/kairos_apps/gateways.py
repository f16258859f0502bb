"""Reads HTTPRoutes and Gateways, and describes a route with its Gateways as an Ingress. No I/O.

Source: gateway-api.sigs.k8s.io, reference/spec (ParentReference, Listener, HTTPRouteSpec).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from kairos_apps.hostnames import is_selected, wildcards_above
from kairos_apps.ingresses import Ingress, leaves_secrets_to_kairos, read_probe, reason_for_no_https, shortest_paths
from kairos_apps.states import Backend, Problem
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.text import clean

GROUP = "gateway.networking.k8s.io"
ROUTE_KIND = f"{GROUP}/v1/HTTPRoute"
GATEWAY_KIND = f"{GROUP}/v1/Gateway"

CHECK_GATEWAYS = Remedy(
    "check that a controller serves the Gateway. On k3s, Traefik does so only if a HelmChartConfig sets "
    "providers.kubernetesGateway.enabled: true. See: ",
    Command("kubectl get gatewayclasses,gateways -A"),
)


class Parent(NamedTuple):
    """A route's reference to a Gateway (NAMESPACE/NAME), and perhaps to one of its listeners."""

    gateway: str
    section: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """An HTTPRoute. `base` has what does not depend on its Gateways. `refusal` is the words of their controller."""

    base: Ingress
    hostnames: tuple[str, ...]
    parents: tuple[Parent, ...]
    backends: tuple[Backend, ...]
    refusal: str


class Listener(NamedTuple):
    """A listener for HTTP or HTTPS. `secret` is NAMESPACE/NAME, or "" for HTTP. `refusal` is the controller's."""

    name: str
    port: int
    hostname: str
    secret: str
    is_shared: bool
    refusal: str


class Gateway(NamedTuple):
    """The parts of a Gateway that matter here."""

    namespace: str
    listeners: tuple[Listener, ...]
    addresses: tuple[str, ...]
    leaves_secrets_to_kairos: bool


def read_route(item: Object) -> Route:
    """Convert an HTTPRoute that the API server has validated. Its schema limits the length of each list."""
    metadata = item["metadata"]
    spec = item.get("spec", {})
    namespace = metadata["namespace"]
    references = [each for each in spec.get("parentRefs") or () if each.get("kind", "Gateway") == "Gateway"]
    parents = [
        Parent(f"{each.get('namespace', namespace)}/{each['name']}", each.get("sectionName", ""), each.get("port", 0))
        for each in references
    ]
    base = Ingress(
        kind="HTTPRoute",
        namespace=namespace,
        name=metadata["name"],
        created=metadata.get("creationTimestamp", ""),
        no_https=reason_for_no_https(metadata.get("annotations") or {}),
        probe=read_probe(metadata.get("annotations") or {}),
    )
    return Route(
        base=base,
        hostnames=tuple(spec.get("hostnames") or ()),
        parents=tuple(parents),
        backends=shortest_paths(_backends(namespace, spec)),
        refusal=_refusal(item.get("status", {}).get("parents") or ()),
    )


def _backends(namespace: str, spec: Object) -> Iterator[Backend]:
    for rule in spec.get("rules") or ():
        paths = [(match.get("path") or {}).get("value", "/")[:200] for match in rule.get("matches") or ()] or ["/"]
        for each in rule.get("backendRefs") or ():
            if each.get("kind", "Service") == "Service" and each.get("weight") != 0:
                service = each.get("namespace", namespace), each["name"], str(each.get("port", ""))
                yield from (Backend(path, *service) for path in paths)


def _refusal(statuses: Sequence[Object]) -> str:
    """Return why a route or a listener is accepted nowhere, or may not refer to an object of another namespace."""
    conditions = [each for status in statuses for each in status.get("conditions") or ()]
    is_accepted = any((each["type"], each["status"]) == ("Accepted", "True") for each in conditions)
    for each in conditions:
        is_refused = each["type"] == "Accepted" and not is_accepted
        if each["status"] == "False" and (is_refused or each.get("reason") == "RefNotPermitted"):
            return clean(": ".join(filter(None, (each.get("reason"), each.get("message")))), 200)
    return ""


def read_gateway(item: Object) -> Gateway:
    """Convert a Gateway that the API server has validated."""
    metadata = item["metadata"]
    listeners = [each for each in item["spec"].get("listeners") or () if each["protocol"] in ("HTTP", "HTTPS")]
    addresses = item.get("status", {}).get("addresses") or ()
    refusals = {each["name"]: _refusal([each]) for each in item.get("status", {}).get("listeners") or ()}
    return Gateway(
        namespace=metadata["namespace"],
        listeners=tuple(_listener(metadata["namespace"], each, refusals.get(each["name"], "")) for each in listeners),
        addresses=tuple(each["value"] for each in addresses if each.get("type", "IPAddress") == "IPAddress"),
        leaves_secrets_to_kairos=leaves_secrets_to_kairos(metadata.get("annotations") or {}),
    )


def _listener(namespace: str, listener: Object, refusal: str) -> Listener:
    references = (listener.get("tls") or {}).get("certificateRefs") or ()
    secrets = (f"{each.get('namespace', namespace)}/{each['name']}" for each in references)
    allowed = (listener.get("allowedRoutes") or {}).get("namespaces") or {}
    return Listener(
        name=listener["name"],
        port=listener["port"],
        hostname=listener.get("hostname", ""),
        secret=next(secrets, ""),
        is_shared=allowed.get("from", "Same") != "Same",  # if a selector excludes the route, its status says so
        refusal=refusal,
    )


def as_ingress(route: Route, gateways: Mapping[str, Gateway]) -> Ingress:
    """Join a route with its Gateways. This does not rely on its status: a listener without its Secret accepts none."""
    return _join(route, gateways, custom=False)


def as_custom_ingress(route: Route, gateways: Mapping[str, Gateway]) -> Ingress:
    """Like `as_ingress`, for the hosts outside .kairos. They may attach to other listeners, or to none."""
    if not route.parents:  # a service mesh attaches its routes to Services
        return route.base
    joined = _join(route, gateways, custom=True)
    return replace(
        route.base,
        custom_backends=joined.backends,
        custom_tls=frozenset(joined.tls),
        addresses=joined.addresses,
        problem=joined.problem,
    )


def _join(route: Route, gateways: Mapping[str, Gateway], *, custom: bool) -> Ingress:
    hosts: dict[str, None] = {}
    addresses: dict[str, None] = {}
    tls: dict[str, str] = {}
    secrets: dict[str, bool] = {}
    for gateway, listener in _listeners_of(route, gateways):
        for host in _common_hosts(route.hostnames, listener.hostname, custom=custom):
            hosts[host] = None
            addresses |= dict.fromkeys(gateway.addresses)
            if listener.secret:
                tls.setdefault(host, listener.secret)
            if listener.secret.startswith(f"{gateway.namespace}/"):  # it has no say in other namespaces
                secrets[listener.secret] = gateway.leaves_secrets_to_kairos
    names = list(hosts) or [each for each in route.hostnames if is_selected(each, custom=custom)]
    return replace(
        route.base,
        backends=dict.fromkeys(names, route.backends),
        tls=tls,
        secrets=secrets,
        addresses=tuple(addresses),
        problem=_problem(route, gateways, is_attached=bool(hosts)),
    )


def _listeners_of(route: Route, gateways: Mapping[str, Gateway]) -> Iterator[tuple[Gateway, Listener]]:
    """Yield the listeners that a route may attach to. Within a Gateway, a longer hostname takes precedence."""
    for parent in route.parents:
        if (gateway := gateways.get(parent.gateway)) is None:
            continue
        for listener in sorted(gateway.listeners, key=lambda each: -len(each.hostname)):
            is_named = parent.section in ("", listener.name) and parent.port in (0, listener.port)
            if is_named and (listener.is_shared or gateway.namespace == route.base.namespace):
                yield gateway, listener


def _common_hosts(hostnames: Sequence[str], of_listener: str, *, custom: bool) -> list[str]:
    """Return the hosts that both a route and a listener match."""
    found = [] if hostnames else [of_listener]
    for host in hostnames:
        if of_listener in ("", host, *wildcards_above(host)):
            found.append(host)
        elif host in wildcards_above(of_listener):
            found.append(of_listener)
    return [host for host in found if is_selected(host, custom=custom)]


def _problem(route: Route, gateways: Mapping[str, Gateway], *, is_attached: bool) -> Problem | None:
    base = route.base
    missing = [each.gateway for each in route.parents if each.gateway not in gateways]
    if not is_attached and missing:
        return Problem(f"the Gateway {missing[0]} of the {base} does not exist", CHECK_GATEWAYS)
    if route.refusal:
        for gateway, listener in _listeners_of(route, gateways):
            if listener.refusal:  # the route's status says only that no listener allows it
                message = f"the listener {listener.name} of its Gateway does not work: {listener.refusal}"
                return Problem(message, Command(f"kubectl edit gateways -n {gateway.namespace}"))
        remedy = Remedy(base.command("describe"), " && ", Command("kubectl describe gateways -A"))
        return Problem(f"the Gateway refuses the {base}: {route.refusal}", remedy)
    if not is_attached:
        message = f"no listener of a Gateway allows the namespace and the hostnames of the {base}"
        return Problem(message, Command("kubectl describe gateways -A"))
    return None
