"""Keeps a replaceable pod on each machine. The fake k3s has no controllers, so this plays the ReplicaSet's."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.world import World

_NAME = "stateless"
_NAMESPACE = "kube-system"
_PODS = f"/api/v1/namespaces/{_NAMESPACE}/pods"
_REPLICA_SETS = f"/apis/apps/v1/namespaces/{_NAMESPACE}/replicasets"


async def stored_pods(world: World) -> set[str]:
    """Return the names of the pods. Raises ApiUnavailable."""
    return {each["metadata"]["name"] for each in (await world.api.ask("GET", _PODS))["items"]}


async def create_pods(world: World) -> None:
    """Give each live machine its pod. If the API server fails, the next call does so."""
    if not world.engine.reports_replaced_pods:
        return
    with suppress(ApiUnavailable):
        stored = await stored_pods(world)
        for host in [each for each in world.live if world.pod_of(each) not in stored]:
            metadata = {"name": world.pod_of(host), "ownerReferences": [await _owner(world)]}
            spec = {"nodeName": await world.node_of(host), "containers": [{"name": "web", "image": "example.org/web"}]}
            await world.api.ask("POST", _PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


async def _owner(world: World) -> dict[str, Any]:
    kind = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}
    found = (await world.api.ask("GET", f"{_REPLICA_SETS}?fieldSelector=metadata.name={_NAME}"))["items"]
    if not found:
        found = [await world.api.ask("POST", _REPLICA_SETS, {**kind, "metadata": {"name": _NAME}, "spec": {}})]
    return {**kind, "name": _NAME, "uid": found[0]["metadata"]["uid"], "controller": True}
