"""Predicts whether the scheduler may put pods on a node, and says why not. No I/O.

Preemption, topology spread constraints and the limits of volumes are ignored.
Source: kubernetes.io, concepts/scheduling-eviction; pkg/scheduler/framework/plugins in Kubernetes.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.resources import amounts_of, is_sidecar, requests_of
from kairos_sdk.text import clean

_CORDON = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_ANY_ADDRESS = "0.0.0.0"  # noqa: S104 - nothing listens here

Port = tuple[str, int, str]
"""A host port's protocol, number and address."""


def may_run(pod: Object, node: Object) -> bool:
    """Return True if a Node is Ready, and satisfies the selector, node affinity and tolerations in a pod's spec.

    If the Node's status has `allocatable`, that must also name the pod's devices. Their amounts are not compared.
    """
    return not objection(pod, node)


def objection(pod: Object, node: Object) -> str:
    """Return why a pod's spec does not fit a Node, whatever else runs there, or ""."""
    labels = node["metadata"].get("labels") or {}
    spec = node.get("spec", {})
    if not is_ready(node):
        return "the node is not Ready"
    if pod.get("nodeName", "") not in ("", node["metadata"]["name"]):
        return f"its nodeName is {clean(pod['nodeName'])}"
    for name, value in (pod.get("nodeSelector") or {}).items():
        if labels.get(name) != value:
            return f"the node lacks the label {clean(name)}={clean(value)} of its nodeSelector"
    required = _rules(pod, "nodeAffinity")
    if required and not any(_matches_node(term, node) for term in required["nodeSelectorTerms"]):
        return "the node does not match its node affinity"
    if "allocatable" in node.get("status", {}) and (lacking := needed_devices(pod) - offered_devices(node).keys()):
        return f"the node has no {clean(min(lacking))}"
    return _objection_of_taints(pod, spec)


def needed_devices(pod: Object) -> set[str]:
    """Return the extended resources in a pod's spec, such as nvidia.com/gpu, and its sizes of huge pages."""
    containers = (*(pod.get("initContainers") or ()), *(pod.get("containers") or ()))
    # Kubernetes cannot overcommit these resources, and so demands a limit for each.
    return {name for each in (pod, *containers) for name in _devices((each.get("resources") or {}).get("limits"))}


def offered_devices(node: Object) -> Object:
    """Return the extended resources and huge pages among a Node's allocatable resources."""
    return _devices(node.get("status", {}).get("allocatable"))


def _devices(quantities: Object | None) -> Object:
    """A kubelet keeps the name of a device that is gone, with the amount 0."""
    return {
        name: amount
        for name, amount in (quantities or {}).items()
        if ("/" in name or name.startswith("hugepages-")) and str(amount) != "0"
    }


def is_ready(node: Object) -> bool:
    """Return False if a Node's condition Ready is false or unknown."""
    conditions = node.get("status", {}).get("conditions") or ()
    return all(each["status"] == "True" for each in conditions if each["type"] == "Ready")


def _objection_of_taints(pod: Object, node_spec: Object) -> str:
    # A pod with a nodeName passes no scheduler, and the kubelet checks only NoExecute.
    effects = ("NoExecute",) if pod.get("nodeName") else ("NoExecute", "NoSchedule")
    for taint in [*([_CORDON] if node_spec.get("unschedulable") else ()), *(node_spec.get("taints") or ())]:
        if taint.get("effect") in effects and not any(_tolerates(it, taint) for it in pod.get("tolerations") or ()):
            return "the node is cordoned" if taint is _CORDON else f"the node has the taint {clean(taint['key'])}"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """What one pod needs of its node and its neighbors. `name` is for messages.

    It `is_running` unless it is only the template of a workload that has no pod now, and so takes no room from others.
    """

    name: str
    namespace: str
    labels: Mapping[str, str]
    spec: Object
    requests: Counter[str]
    ports: frozenset[Port]
    is_running: bool = True

    @staticmethod
    def of(name: str, namespace: str, pod: Object, *, is_running: bool = True) -> Demand:
        """Read a pod or a pod template. Raises ValueError."""
        spec = pod.get("spec", {})
        return Demand(
            name=name,
            namespace=namespace,
            labels=pod.get("metadata", {}).get("labels") or {},
            spec=spec,
            requests=requests_of(spec),
            ports=frozenset(_host_ports(spec)),
            is_running=is_running,
        )

    def terms(self, kind: str) -> Sequence[Object]:
        """Return the required terms of "podAffinity" or "podAntiAffinity"."""
        terms: Sequence[Object] = _rules(self.spec, kind) or ()
        return terms


class Scheduler:
    """Checks the nodes for pods that must share one. It sums up the other pods, and keeps none of them.

    `namespaces` has the labels of each namespace.
    """

    def __init__(
        self, demands: Sequence[Demand], nodes: Mapping[str, Object], namespaces: Mapping[str, Mapping[str, str]]
    ) -> None:
        self._demands = demands
        self._nodes = nodes
        self._namespaces = namespaces
        self._used: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._ports: defaultdict[str, set[Port]] = defaultdict(set)
        # For each demand: the node labels that mark where it must not run, and where pods that it needs run.
        self._barred: list[dict[tuple[str, str], str]] = [{} for _ in demands]
        self._wanted: list[set[tuple[str, str]]] = [set() for _ in demands]

    def add(self, other: Demand, node: str) -> None:
        """Count a pod that stays on its node."""
        if node not in self._nodes:
            return
        labels = self._nodes[node]["metadata"].get("labels") or {}
        self._used[node].update(other.requests)
        self._ports[node] |= other.ports
        for demand, barred, wanted in zip(self._demands, self._barred, self._wanted, strict=True):
            barred |= {(key, labels[key]): other.name for key in self._repelling_keys(demand, other) if key in labels}
            wanted |= {(key, labels[key]) for key in self._attracting_keys(demand, other) if key in labels}

    def objection(self, node: str) -> str:
        """Return why the pods cannot all run on a node, or ""."""
        for number, demand in enumerate(self._demands):
            others = [each for each in self._demands if each is not demand and each.is_running]
            why = (
                objection(demand.spec, self._nodes[node])
                or self._lack_of_room(demand, others, node)
                or self._taken_port(demand, others, node)
                or self._objection_of_affinity(number, others, node)
            )
            if why:
                return f"{demand.name}: {why}"
        return ""

    def _lack_of_room(self, demand: Demand, others: Sequence[Demand], node: str) -> str:
        allocatable = amounts_of(self._nodes[node].get("status", {}).get("allocatable"))
        for name, amount in sorted(demand.requests.items()) if allocatable else ():
            free = allocatable[name] - self._used[node][name] - sum(each.requests[name] for each in others)
            if amount > free:
                amounts = f"it requests {_format(name, amount)}, and {_format(name, free)} is free"
                return f"insufficient {clean(name)}: {amounts}"
        return ""

    def _taken_port(self, demand: Demand, others: Sequence[Demand], node: str) -> str:
        if not demand.ports:
            return ""
        taken: defaultdict[tuple[str, int], set[str]] = defaultdict(set)
        for protocol, number, address in self._ports[node].union(*(each.ports for each in others)):
            taken[protocol, number].add(address)
        for protocol, number, address in sorted(demand.ports):
            addresses = taken[protocol, number]
            if addresses and (address == _ANY_ADDRESS or not addresses.isdisjoint((address, _ANY_ADDRESS))):
                return f"the host port {number} is in use"
        return ""

    def _objection_of_affinity(self, number: int, others: Sequence[Demand], node: str) -> str:
        demand = self._demands[number]
        if demand.spec.get("nodeName"):
            return ""
        labels = self._nodes[node]["metadata"].get("labels") or {}
        rivals = [self._barred[number][pair] for pair in labels.items() if pair in self._barred[number]]
        rivals += [each.name for each in others if labels.keys() & self._repelling_keys(demand, each)]
        if rivals:
            return f"pod anti-affinity keeps it away from {rivals[0]}"
        keys = {term["topologyKey"] for term in demand.terms("podAffinity")}
        is_met = all((key, labels.get(key)) in self._wanted[number] for key in keys)
        is_met = is_met or any(self._attracting_keys(demand, each) for each in others)
        # The first of several pods that want each other may start anywhere.
        is_met = is_met or (not self._wanted[number] and bool(self._attracting_keys(demand, demand)))
        return "" if is_met and keys <= labels.keys() else "no pod there satisfies its pod affinity"

    def _repelling_keys(self, one: Demand, other: Demand) -> set[str]:
        """Return the topology keys in which two pods must differ, because of the anti-affinity of either."""
        return {
            term["topologyKey"]
            for owner, candidate in ((one, other), (other, one))
            for term in owner.terms("podAntiAffinity")
            if self._selects(term, owner, candidate)
        }

    def _attracting_keys(self, demand: Demand, other: Demand) -> set[str]:
        """Return the topology keys of a pod's affinity. Another pod counts only if it matches all the terms."""
        terms = demand.terms("podAffinity")
        is_match = all(self._selects(term, demand, other) for term in terms)
        return {term["topologyKey"] for term in terms if is_match}

    def _selects(self, term: Object, owner: Demand, other: Demand) -> bool:
        listed = term.get("namespaces") or ()
        selector = term.get("namespaceSelector")
        if not listed and selector is None:
            listed = (owner.namespace,)
        if other.namespace not in listed and not matches_labels(selector, self._namespaces.get(other.namespace, {})):
            return False
        # The API server has merged these keys into the selector of a pod, but not of a template.
        for field, is_equal in (("matchLabelKeys", True), ("mismatchLabelKeys", False)):
            keys = [key for key in term.get(field) or () if key in owner.labels]
            if any((other.labels.get(key) == owner.labels[key]) != is_equal for key in keys):
                return False
        return matches_labels(term.get("labelSelector"), other.labels)


def _rules(spec: Object, kind: str) -> Any:
    return ((spec.get("affinity") or {}).get(kind) or {}).get(_REQUIRED)


def _host_ports(spec: Object) -> Iterator[Port]:
    sidecars = filter(is_sidecar, spec.get("initContainers") or ())
    for container in (*sidecars, *(spec.get("containers") or ())):
        for port in container.get("ports") or ():
            if number := port.get("hostPort") or (spec.get("hostNetwork") and port.get("containerPort")):
                yield port.get("protocol") or "TCP", int(number), port.get("hostIP") or _ANY_ADDRESS


def _format(resource: str, thousandths: int) -> str:
    thousandths = max(thousandths, 0)
    if resource == "cpu":
        return f"{thousandths}m"
    is_bytes = resource.startswith(("memory", "ephemeral-storage", "hugepages-"))
    return f"{thousandths // 1000 >> 20}Mi" if is_bytes else str(thousandths // 1000)


def matches_labels(selector: Object | None, labels: Mapping[str, str]) -> bool:
    """Return True if labels match a selector. An empty selector matches everything, and a missing one nothing."""
    return (
        selector is not None
        and (selector.get("matchLabels") or {}).items() <= labels.items()
        and all(_matches(rule, labels.get(rule["key"])) for rule in selector.get("matchExpressions") or ())
    )


def _matches_node(term: Object, node: Object) -> bool:
    labels = node["metadata"].get("labels") or {}
    results = [_matches(rule, labels.get(rule["key"])) for rule in term.get("matchExpressions") or ()]
    results += [_matches(rule, node["metadata"]["name"]) for rule in term.get("matchFields") or ()]
    return bool(results) and all(results)


def _matches(rule: Object, value: str | None) -> bool:
    operator: str = rule["operator"]
    values: Sequence[str] = rule.get("values") or ()
    if operator in ("Gt", "Lt"):
        try:
            difference = int(value or "") - int(values[0])
        except ValueError, IndexError:
            return False
        return difference > 0 if operator == "Gt" else difference < 0
    if operator in ("In", "NotIn"):
        return (value in values) == (operator == "In")
    return (value is not None) == (operator == "Exists")


def _tolerates(toleration: Object, taint: Object) -> bool:
    is_same = all(toleration.get(field) in (None, "", taint.get(field)) for field in ("key", "effect"))
    return is_same and (toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get("value", ""))
