"""Says whether a port of a Service, or a workload, has a pod that answers, and if not, why. No I/O.

Source: kubernetes.io, concepts/services-networking/service and endpoint-slices.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import NamedTuple

from kairos_apps.report import MAX_CLAIMS, MAX_ITEMS, State
from kairos_core.model import Command, Remedy
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import Pod, Trouble
from kairos_sdk.kubernetes.readiness import WarningEvent, explain_missing_pod, explain_pod
from kairos_sdk.kubernetes.workloads import Use, Workload
from kairos_sdk.text import clean

START_TIME = 120.0
"""Seconds for which a pod counts as starting. Kubernetes reports no error for a probe that never succeeds."""

MAX_ENTRIES = 512
"""Ports, labels or addresses of one Service that stay in memory."""


class Port(NamedTuple):
    """A TCP port of a Service. `target` is a number, or the name of a container's port."""

    name: str
    number: int
    target: int | str
    node_port: int = 0


class Service(NamedTuple):
    """The parts of a Service that matter here. `addresses` are those of its load balancer."""

    ports: tuple[Port, ...]
    selector: Mapping[str, str]
    external_name: str
    addresses: tuple[str, ...]


class Endpoint(NamedTuple):
    """A ready endpoint. `name` is that of its pod, or else its address."""

    name: str
    node: str


class Slice(NamedTuple):
    """An EndpointSlice of a Service (NAMESPACE/NAME). `ports` has the names of the Service's ports that it serves."""

    service: str
    ports: frozenset[str]
    ready: tuple[Endpoint, ...]


class NodeTrouble(NamedTuple):
    """Why a node may not run its pods. It `is_certain` if Kubernetes says so."""

    message: str
    is_certain: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The observed state of a port of a Service, or of a workload without one. `port` is a number or a name.

    `pods` are only those that are not ready, or are terminating. `unix_since` is when the port stopped answering.
    """

    namespace: str
    name: str
    port: str
    service: Service | None
    slices: Sequence[Slice]
    workloads: Sequence[Workload]
    pods: Sequence[Pod]
    trouble_of_node: Callable[[str], NodeTrouble | None]
    warnings_of: Callable[[str], Sequence[WarningEvent]]
    unix_since: float
    unix_now: float
    start_time: float | None = None  # instead of START_TIME

    @property
    def title(self) -> str:
        return f"the Service {self.namespace}/{self.name}"

    def command(self, verb: str, kind: str, name: str) -> str:
        """Return a kubectl command for an object in the Service's namespace."""
        return Command(f"kubectl {verb} {kind.lower()} -n {self.namespace} {name}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The state of a port, and what is behind it.

    It has been starting or down from `unix_since` on. At `unix_expiry`, the state gets worse even if nothing changes.
    """

    state: State
    reason: str = ""
    remedy: str = ""
    unix_since: float | None = None
    unix_expiry: float | None = None
    workloads: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    images: tuple[str, ...] = ()
    claims: tuple[str, ...] = ()


def read_service(item: Object) -> Service:
    """Return the record of a Service."""
    spec = item.get("spec", {})
    ports = [
        Port(each.get("name", ""), each["port"], each.get("targetPort", each["port"]), each.get("nodePort", 0))
        for each in (spec.get("ports") or [])[:MAX_ENTRIES]
        if each.get("protocol", "TCP") == "TCP"
    ]
    balancers = item.get("status", {}).get("loadBalancer", {}).get("ingress") or []
    return Service(
        ports=tuple(ports),
        selector=dict(islice((spec.get("selector") or {}).items(), MAX_ENTRIES)),
        external_name=clean(spec.get("externalName"), 253) if spec.get("type") == "ExternalName" else "",
        addresses=tuple(each["ip"] for each in balancers[:MAX_ENTRIES] if each.get("ip")),
    )


def read_slice(item: Object) -> Slice | None:
    """Return the record of an EndpointSlice, or None if it belongs to no Service or has no ready endpoint."""
    metadata = item["metadata"]
    service = (metadata.get("labels") or {}).get("kubernetes.io/service-name")
    ready = [_endpoint(each) for each in item.get("endpoints") or () if _is_serving(each.get("conditions") or {})]
    if not service or not ready:
        return None
    ports = frozenset(each.get("name") or "" for each in item.get("ports") or ())
    return Slice(f"{metadata['namespace']}/{service}", ports, tuple(ready))


def _is_serving(conditions: Object) -> bool:
    """A missing condition is true. With publishNotReadyAddresses, only `serving` follows the pod."""
    return all(conditions.get(name) is not False for name in ("ready", "serving")) and not conditions.get("terminating")


def _endpoint(item: Object) -> Endpoint:
    name = (item.get("targetRef") or {}).get("name") or item["addresses"][0]
    return Endpoint(clean(name, 253), clean(item.get("nodeName"), 253))


def judge(it: Facts) -> Verdict:
    """Return the state of a port of a Service."""
    if it.service is None:
        remedy: str = Remedy("create it, or use one of these: ", Command(f"kubectl get services -n {it.namespace}"))
        return _down(f"{it.title} does not exist", remedy)
    if it.service.external_name:  # it needs neither ports nor pods
        reason = f"{it.title} is an ExternalName for {it.service.external_name}, which Traefik refuses by default"
        remedy = "if it does not answer, replace it with a Service that has no selector, and add an EndpointSlice"
        return Verdict(state=State.UNKNOWN, reason=reason, remedy=remedy)
    nodes = {each.node for part in it.slices for each in part.ready} | {pod.node for pod in it.pods if pod.is_active}
    running = [each for each in it.workloads if each.replicas or each.kind == "Pod"] or it.workloads
    return replace(
        _judge_port(it, it.service),
        workloads=first_names(map(str, it.workloads)),
        nodes=first_names(nodes),
        images=first_names(image for each in running for image in each.template.images),
        claims=first_names(islice(_claims_of(it.workloads), 4 * MAX_CLAIMS), MAX_CLAIMS),
    )


def judge_workload(it: Facts) -> Verdict:
    """Say why the only workload of the facts has no ready pod."""
    [workload] = it.workloads
    return replace(
        _of_pods(it) or _of_workload(it, workload),
        nodes=first_names(pod.node for pod in it.pods if pod.is_active),
        claims=first_names(islice(_claims_of(it.workloads), 4 * MAX_CLAIMS), MAX_CLAIMS),
    )


def first_names(names: Iterable[str], limit: int = MAX_ITEMS) -> tuple[str, ...]:
    """Return the first of some names in alphabetical order, each once."""
    return tuple(clean(each, 500) for each in sorted(set(names) - {""})[:limit])


def _claims_of(workloads: Sequence[Workload]) -> Iterator[str]:
    for workload in workloads:
        yield from workload.template.claims
        # The claims of a StatefulSet outlive its pods, so one that is scaled to zero still has the first.
        for position in range(min(max(workload.replicas, 1), MAX_CLAIMS)):
            yield from (f"{stem}-{workload.first_ordinal + position}" for stem in workload.claim_templates)


def _judge_port(it: Facts, service: Service) -> Verdict:
    port = next((each for each in service.ports if it.port in (each.name, str(each.number))), None)
    if port is None:
        known = ", ".join(f"{each.number} ({each.name})".removesuffix(" ()") for each in service.ports[:MAX_ITEMS])
        reason = f"{it.title} has no TCP port {it.port}" + (f", only {known}" if known else "")
        return _down(reason, f"use one of its ports, or add this one: {it.command('edit', 'service', it.name)}")
    ready = sorted({each for part in it.slices if port.name in part.ports for each in part.ready})
    if it.slices and not ready:
        reason = f"{it.title} has the targetPort {port.target!a}, but no ready pod has a port of that name"
        if not service.selector:
            reason = f"no EndpointSlice of {it.title} has a port with the name {port.name!a}"
        return _down(reason, it.command("describe", "service", it.name))
    troubles = {node: it.trouble_of_node(node) for node in sorted({each.node for each in ready})}
    dead = {node: trouble for node, trouble in troubles.items() if trouble and trouble.is_certain}
    lost = [_on_dead_node(each.name, each.node, dead[each.node]) for each in ready if each.node in dead][:1]
    alive = [each for each in ready if each.node not in dead]
    if not alive:
        return next(iter(lost), None) or _of_pods(it) or _of_workloads(it, service)
    if all(troubles[each.node] for each in alive) and (silence := troubles[alive[0].node]):
        return Verdict(state=State.UNKNOWN, reason=silence.message, remedy=Command("kairos status"))
    lack = next(iter(lost), None) or _of_pods(it) or _of_failed_workload(it)
    if lack is None or lack.state is State.STARTING:  # as in every rollout
        return replace(_of_target(it, port), unix_expiry=lack.unix_expiry if lack else None)
    count = "1 pod is" if len(alive) == 1 else f"{len(alive)} pods are"
    return replace(lack, state=State.DEGRADED, reason=f"{count} ready, but not {lack.reason}")


def _of_target(it: Facts, port: Port) -> Verdict:
    """A pod need not declare its ports. But if it declares some, one that is missing is usually a mistake."""
    declared = [each.template.ports for each in it.workloads]
    if isinstance(port.target, str) or not declared or any(not each or port.target in each for each in declared):
        return Verdict(state=State.READY)
    ports = ", ".join(map(str, declared[0][:MAX_ITEMS]))
    return Verdict(
        state=State.UNKNOWN,
        reason=f"{it.title} has the targetPort {port.target}, but its pods declare only {ports}",
        remedy=Remedy("declare the containerPort, or correct the targetPort: ", it.command("edit", "service", it.name)),
    )


def _of_pods(it: Facts) -> Verdict | None:
    """Return the worst that can be said of the active pods that are not ready."""
    verdicts = [_of_pod(it, pod) for pod in it.pods if pod.is_active]
    return min(verdicts, key=lambda each: (each.state.rank, each.unix_expiry or 0), default=None)


def _of_pod(it: Facts, pod: Pod) -> Verdict:
    if (node := it.trouble_of_node(pod.node)) and node.is_certain:
        return _on_dead_node(pod.name, pod.node, node)
    trouble = explain_pod(pod, it.warnings_of(pod.uid))
    remedy = it.command("describe", "pod", pod.name)
    return _waiting(it, f"pod {pod.name}", trouble, remedy, min(pod.unix_created, it.unix_now))


def _of_failed_workload(it: Facts) -> Verdict | None:
    for workload in it.workloads:
        if workload.failure:
            remedy = it.command("describe", workload.kind, workload.name)
            return _down(f"every pod of the {workload}: {workload.failure}", remedy)
    return None


def _of_workloads(it: Facts, service: Service) -> Verdict:
    """Say why a Service has no active pod."""
    if not service.selector:
        reason = f"{it.title} has no selector, and no EndpointSlice with a ready address"
        return _down(reason, it.command("describe", "service", it.name))
    if not it.workloads:
        selector = clean(",".join(f"{name}={value}" for name, value in service.selector.items()), 300)
        remedy = Remedy("compare it with the labels: ", Command(f"kubectl get pods -n {it.namespace} --show-labels"))
        return _down(f"the selector {selector} of {it.title} matches no running pod and no workload", remedy)
    wanted = [each for each in it.workloads if each.replicas or each.kind == "Pod"]
    if wanted:
        return min((_of_workload(it, each) for each in wanted[:MAX_ITEMS]), key=lambda each: each.state.rank)
    workload = it.workloads[0]
    if workload.kind == "DaemonSet":
        return _down(f"the {workload} matches no node", it.command("describe", workload.kind, workload.name))
    remedy = Remedy("to start it: ", Command(f"{it.command('scale', workload.kind, workload.name)} --replicas=1"))
    return Verdict(state=State.STOPPED, reason=f"the {workload} is scaled to zero", remedy=remedy)


def _of_workload(it: Facts, workload: Workload) -> Verdict:
    identity = workload.kind, workload.name
    pods = [pod for pod in it.pods if identity in (pod.owner, ("Pod", pod.name))]
    for pod in pods:  # a StatefulSet waits forever for such a pod to end
        if pod.is_terminating and (node := it.trouble_of_node(pod.node)) and node.is_certain:
            return _on_dead_node(pod.name, pod.node, node)
    pods.sort(key=lambda pod: pod.unix_created)
    trouble = explain_missing_pod(Use(workload=workload, pods=tuple(pods)), it.warnings_of(workload.uid))
    return _waiting(it, str(workload), trouble, it.command("describe", *identity), it.unix_since)


def _waiting(it: Facts, subject: str, trouble: Trouble, remedy: str, unix_since: float) -> Verdict:
    reason = f"{subject}: {trouble.message}"
    expiry = unix_since + (it.start_time or START_TIME)
    if trouble.is_stuck or it.unix_now >= expiry:
        return _down(reason, remedy)
    return Verdict(state=State.STARTING, reason=reason, remedy=remedy, unix_expiry=expiry)


def _on_dead_node(pod: str, node: str, trouble: NodeTrouble) -> Verdict:
    return _down(f"pod {pod}: its node {node} is not ready: {trouble.message}", "kairos status")


def _down(reason: str, remedy: str) -> Verdict:
    return Verdict(state=State.DOWN, reason=reason, remedy=remedy)
