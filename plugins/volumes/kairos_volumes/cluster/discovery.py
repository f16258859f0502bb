"""Reads the volumes and the nodes from Kubernetes. These functions raise EngineError."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from kairos_core import Member
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_volumes.cluster.claims import (
    MACHINES,
    Object,
    annotations_of,
    claim_of,
    describe,
    path_of,
    pods_of,
    users_of,
)
from kairos_volumes.cluster.scheduling import may_run
from kairos_volumes.restore.saved_volumes import NAMESPACE, SAVED, is_current, saved_volume
from kairos_volumes.volume import Volume


async def find_volumes(api: KubernetesClient, members: Sequence[Member]) -> list[Volume]:
    """Return the volumes of all bound claims, and record on each new one which machine has its data."""
    present = {each["metadata"]["name"]: each for each in await api.list("PersistentVolume")}
    saved = filter(None, map(saved_volume, await api.list("ConfigMap", SAVED, namespace=NAMESPACE)))
    switching = {
        each["metadata"]["name"]: each for each in saved if is_current(each, present.get(each["metadata"]["name"]))
    }
    bound = [each for each in (present | switching).values() if claim_of(each)]
    claims = {each["metadata"]["uid"]: each for each in await api.list("PersistentVolumeClaim")} if bound else {}
    pods: dict[str, Sequence[Object]] = {}
    volumes = []
    for item in sorted(bound, key=claim_of):
        reference, name = item["spec"]["claimRef"], item["metadata"]["name"]
        if (claim := claims.get(reference.get("uid"))) is None:
            continue
        namespace, used_on = reference["namespace"], set()
        if path_of(item) and not nodes_of(item):
            pods[namespace] = pods[namespace] if namespace in pods else await api.list("Pod", namespace=namespace)
            used_on = {pod["spec"]["nodeName"] for pod in users_of(claim_of(item), pods[namespace])}
        volume = replace(describe(item, claim, used_on, members), is_switching=name in switching)
        if volume.machines != annotations_of(item).get(MACHINES, "") and not volume.is_switching:
            await api.amend(item, {"metadata": {"annotations": {MACHINES: volume.machines}}})
        volumes.append(volume)
    return volumes


async def usable_nodes(api: KubernetesClient, members: Sequence[Member], claim: str) -> list[dict[str, Any]]:
    """Describe the members that have a Node.

    `takes_pods` is False for a cordoned or tainted one. `suits_pods` says whether the claim's pods may run there.
    """
    nodes = {each["metadata"]["name"]: each for each in await api.list("Node")}
    pods = pods_of(claim, await api.list("Pod", namespace=claim.partition("/")[0]))
    return [
        {
            "peer": str(each.peer),
            "name": each.name,
            "node": each.node,
            "takes_pods": may_run({}, nodes[each.node]),
            "suits_pods": all(may_run(spec, nodes[each.node]) for spec in [pod["spec"] for pod in pods] or [{}]),
        }
        for each in members
        if each.node in nodes
    ]
