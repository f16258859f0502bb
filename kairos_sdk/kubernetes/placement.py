"""Says on which nodes some workloads may run together. It reads the Nodes and the pods for each question."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.pods import require_at_most
from kairos_sdk.kubernetes.scheduling import Demand, Scheduler, is_ready, objection
from kairos_sdk.kubernetes.tables import key_of
from kairos_sdk.kubernetes.workloads import KINDS, Use, pod_template_of

__all__ = ["Placement", "placement_of"]

MAX_PODS = 32
"""Pods that are placed together. Each is read, and compared with every pod of the cluster. More are not checked."""

MAX_TERMS = 256
"""Terms of pod affinity and anti-affinity that these pods may have together."""

_UNFINISHED = "status.phase!=Succeeded,status.phase!=Failed"
_OF_DAEMON_SETS = [
    {"key": f"node.kubernetes.io/{name}", "operator": "Exists"}
    for name in ("disk-pressure", "memory-pressure", "pid-pressure", "unschedulable")
]
"""The tolerations that the controller adds to the pods of a DaemonSet."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """A node `takes_pods` unless it is cordoned, tainted or not Ready.

    `why` says why the pods may not run there, and is "" if they may. It `is_ready` once the node can run pods at all.
    """

    takes_pods: bool
    why: str
    is_ready: bool


async def placement_of(api: KubernetesClient, uses: Sequence[Use], seconds: float = 5.0) -> dict[str, Placement]:
    """Return the answer for each Node, as if the pods of `uses` were deleted and created again. Raises EngineError.

    The node affinity of their volumes is ignored. Other pods that cannot be read within `seconds` are ignored too.
    """
    deadline = asyncio.get_running_loop().time() + seconds
    nodes = {key_of(each): _outline(each) async for each in api.scan("Node")}
    demands: list[Demand] = []
    for use in sorted(uses, key=lambda each: not each.expects_pod)[:MAX_PODS]:
        try:
            demands = [*demands, *await _demands_of(api, use)][:MAX_PODS]
            terms = sum(len(each.terms("podAffinity")) + len(each.terms("podAntiAffinity")) for each in demands)
            require_at_most(MAX_TERMS, terms, "terms of pod affinity")
        except ValueError as error:
            why = f"cannot read the {use.workload}: {error}"
            return {name: _placement(node, why) for name, node in nodes.items()}
    namespaces = {}
    if demands:
        namespaces = {key_of(each): each["metadata"].get("labels") or {} async for each in api.scan("Namespace")}
    scheduler = Scheduler(demands, nodes, namespaces)
    if demands:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await _count_other_pods(api, scheduler, {pod.uid for use in uses for pod in use.pods})
    found = {}
    for name, node in nodes.items():
        found[name] = _placement(node, scheduler.objection(name) if demands else objection({}, node))
        await asyncio.sleep(0)
    return found


def _placement(node: Object, why: str) -> Placement:
    # The taint remains for some seconds after the condition has changed.
    is_tainted = any(each["key"] == "node.kubernetes.io/not-ready" for each in node["spec"].get("taints") or ())
    return Placement(takes_pods=not objection({}, node), why=why, is_ready=is_ready(node) and not is_tainted)


async def _count_other_pods(api: KubernetesClient, scheduler: Scheduler, replaced: set[str]) -> None:
    async for pod in api.scan("Pod", fields=_UNFINISHED):
        try:
            if pod["metadata"]["uid"] not in replaced and (node := pod["spec"].get("nodeName")):
                scheduler.add(Demand.of(key_of(pod), pod["metadata"]["namespace"], pod), node)
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            logger.debug("cannot count the pod %s: %r", key_of(pod), error)
        await asyncio.sleep(0)  # the rules of a pod may be long


async def _demands_of(api: KubernetesClient, use: Use) -> list[Demand]:
    """Return one demand for each pod that will be replaced, or one for the template. Raises ValueError."""
    workload = use.workload
    template = None
    if use.template is not None and (item := await api.get(KINDS[workload.kind], workload.namespace, workload.name)):
        template = pod_template_of(workload.kind, item)
    # Without a template, a terminating pod is the only hint at its replacement.
    pods = [pod for pod in use.pods if pod.is_active or (template is None and not pod.is_finished)]
    pod = await api.get("Pod", workload.namespace, pods[-1].name) if pods else None
    if workload.kind == "DaemonSet" and template:  # the controller ties each pod to its node
        tolerations = [*(template["spec"].get("tolerations") or ()), *_OF_DAEMON_SETS]
        wanted: Object | None = {**template, "spec": {**template["spec"], "tolerations": tolerations}}
    else:
        wanted = _next_pod(pod, template) if pod else template
    if wanted is None:
        return []
    is_running = use.expects_pod or bool(pods)
    count = 1
    if workload.kind in ("Deployment", "StatefulSet"):
        count = max(1, min(sum(bool(each.node) for each in pods), workload.replicas, MAX_PODS))
    return [Demand.of(str(workload), workload.namespace, wanted, is_running=is_running) for _ in range(count)]


def _next_pod(pod: Object, template: Object | None) -> Object:
    """Predict a pod's replacement. The pod shows what admission adds, and the template what was changed since."""
    old = pod["spec"]
    new = (template or {}).get("spec", {})
    spec = {
        **old,
        "nodeName": new.get("nodeName", ""),
        "nodeSelector": {**(old.get("nodeSelector") or {}), **(new.get("nodeSelector") or {})},
        "affinity": new.get("affinity") or old.get("affinity"),
        "tolerations": [*(old.get("tolerations") or ()), *(new.get("tolerations") or ())],
    }
    return {**pod, "spec": spec}


def _outline(node: Object) -> Object:
    """Drop the large fields of a Node, such as its images."""
    status = node.get("status", {})
    return {
        "metadata": {"name": node["metadata"]["name"], "labels": node["metadata"].get("labels")},
        "spec": node.get("spec", {}),
        "status": {field: status.get(field) for field in ("allocatable", "conditions")},
    }
