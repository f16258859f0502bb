"""Replaces the last ready pod of DNS or of the ingress controller, before a drain would evict it.

A ReplicaSet selects its pods by the label `pod-template-hash`, and a Service does not. So a pod that loses this label
keeps serving, while the ReplicaSet starts a replacement on another node. Unlike a disruption budget, that works with
one replica, and beside a budget of the user's. It changes only a pod that the drain is about to delete.

Source: kubernetes.io, concepts/workloads/controllers/replicaset ("Isolating Pods from a ReplicaSet").
"""

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from kairos_core.kubernetes.objects import Object
from kairos_sdk.kubernetes.pods import claim_sources, owner_of, trouble_of
from kairos_sdk.kubernetes.purposes import Purpose, purpose_of
from kairos_sdk.kubernetes.scheduling import may_run
from kairos_sdk.kubernetes.tables import key_of

HASH = "pod-template-hash"

SAVED_HASH = "kairos.io/pod-template-hash"
"""The label that has the hash meanwhile, so that any master can give the pod back to its ReplicaSet."""

START_TIMEOUT = 180.0
"""Seconds in which a replacement must become ready. That includes the download of its image."""

STUCK_TIMEOUT = 20.0
"""Seconds for which a replacement may be missing, unschedulable or crashing."""

POLL = 1.0
"""Seconds between two looks at a replacement. Each runs kubectl."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class LastPods:
    """`items` lists a resource in all namespaces, and `run` runs kubectl. They and all methods raise EngineError."""

    items: Callable[..., Awaitable[list[Object]]]
    run: Callable[..., Awaitable[None]]

    async def replace(self, pods: Sequence[Object]) -> list[Object]:
        """Replace those of a node's pods that are the last ready ones. Return those that have got no replacement."""
        groups = {_group_of(pod): pod for pod in pods if _is_essential(pod) and _is_ready(pod)}
        serving = list(groups.values())
        if not serving:
            return []
        # Of two nodes that are drained at once, at least one then sees that the other is no safe place.
        await self.run("cordon", serving[0]["spec"]["nodeName"])
        nodes = [each for each in await self.items("nodes") if not each.get("spec", {}).get("unschedulable")]
        tasks = [asyncio.create_task(self._replace(pod, nodes)) for pod in serving]
        try:
            results = await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        return [pod for pod, may_go in zip(serving, results, strict=True) if not may_go]

    async def give_back(self, node: str) -> None:
        """Return the pods to their ReplicaSets that an interrupted drain of this node has taken from them."""
        for pod in await self.items("pods", f"--field-selector=spec.nodeName={node}", f"--selector={SAVED_HASH}"):
            if saved := _labels(pod).get(SAVED_HASH):
                await self._label(pod, {HASH: saved, SAVED_HASH: None})

    async def _replace(self, pod: Object, nodes: Sequence[Object]) -> bool:
        """Return True once another node has a ready pod, and False if it gets none."""
        places = {each["metadata"]["name"] for each in nodes if may_run(pod["spec"] | {"nodeName": ""}, each)}
        if any(map(_is_ready, await self._others(pod, places))):
            return True
        if not places or not await self._may_run_twice(pod):
            return False
        saved = _labels(pod).get(SAVED_HASH) or _labels(pod)[HASH]
        logger.info("starting a replacement for the pod %s, because no other one is ready", key_of(pod))
        await self._label(pod, {HASH: None, SAVED_HASH: saved})
        if not await self._wait_for_other(pod, places):
            logger.warning("the replacement for the pod %s has not become ready", key_of(pod))
            await self._label(pod, {HASH: saved, SAVED_HASH: None})
            return False
        return True

    async def _wait_for_other(self, pod: Object, places: set[str]) -> bool:
        began = time.monotonic()
        last_starting = began
        while True:
            await asyncio.sleep(POLL)
            troubles = [trouble_of(each.get("status", {})) for each in await self._others(pod, places)]
            if None in troubles:
                return True
            now = time.monotonic()
            if not all(each and each.is_stuck for each in troubles):
                last_starting = now
            if now - began > START_TIMEOUT or now - last_starting > STUCK_TIMEOUT:
                return False

    async def _others(self, pod: Object, places: set[str]) -> list[Object]:
        """Return the pods in these places that do the same job, and are not being deleted."""
        key, value = _label_of_purpose(pod)
        pods = await self.items("pods", f"--selector={key}={value}")
        alike = (each for each in pods if _is_essential(each) and _group_of(each) == _group_of(pod))
        return [each for each in alike if each["spec"].get("nodeName") in places]

    async def _may_run_twice(self, pod: Object) -> bool:
        """Return False if a second pod would share a volume, or if the Deployment forbids it."""
        if SAVED_HASH in _labels(pod):
            return True
        _, name = owner_of(pod) or ("", "")
        key = f"{pod['metadata']['namespace']}/{name}"
        found = await self.items("deployments", f"--field-selector=metadata.name={name}")
        strategies = [each["spec"].get("strategy", {}).get("type") for each in found if key_of(each) == key]
        return bool(strategies) and "Recreate" not in strategies and not claim_sources(pod["spec"])

    async def _label(self, pod: Object, labels: Object) -> None:
        metadata = pod["metadata"]
        patch = json.dumps({"metadata": {"labels": labels}})
        namespace = f"--namespace={metadata['namespace']}"
        await self.run("patch", "pod", metadata["name"], namespace, "--type=merge", f"--patch={patch}")


def selectors_of(pods: Sequence[Object]) -> set[str]:
    """Return a label selector for the pods of DNS among these, and one for those of each ingress controller."""
    return {"=".join(_label_of_purpose(pod)) for pod in pods if _is_essential(pod)}


def selector_without(pods: Sequence[Object]) -> str:
    """Return a label selector that leaves out these pods of DNS or of an ingress controller."""
    return ",".join(sorted({f"{key}!={value}" for key, value in map(_label_of_purpose, pods)}))


def _labels(pod: Object) -> Object:
    return pod["metadata"].get("labels") or {}


def _purpose(pod: Object) -> Purpose | None:
    return purpose_of(pod["metadata"]["namespace"], _labels(pod))


def _is_essential(pod: Object) -> bool:
    """Return True for a Deployment's pod of DNS or of an ingress controller, unless it is being deleted."""
    kind, _ = owner_of(pod) or ("", "")
    is_of_deployment = kind == "Deployment" or SAVED_HASH in _labels(pod)
    return is_of_deployment and _purpose(pod) is not None and "deletionTimestamp" not in pod["metadata"]


def _label_of_purpose(pod: Object) -> tuple[str, str]:
    purpose = _purpose(pod)
    assert purpose is not None
    return purpose.label, _labels(pod)[purpose.label]


def _group_of(pod: Object) -> tuple[str, ...]:
    """Return what the pods have in common that can stand in for each other. A chart may be installed twice."""
    return pod["metadata"]["namespace"], *_label_of_purpose(pod), _labels(pod).get("app.kubernetes.io/instance", "")


def _is_ready(pod: Object) -> bool:
    return trouble_of(pod.get("status", {})) is None
