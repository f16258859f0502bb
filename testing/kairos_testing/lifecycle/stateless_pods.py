"""Keeps a replaceable pod on each machine, and finds those that failover has deleted without a reason.

The fake k3s has no controllers, so this plays the ReplicaSet's. A pod's name has its machine, and the number of that
machine's long outages so far. So a pod may be deleted only if the machine has had another one since.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable

if TYPE_CHECKING:
    from kairos_testing.lifecycle.world import World

LOST_AFTER = 20.0
"""The default of `p2p.failover.after`."""

_NAME = "stateless"
_NAMESPACE = "kube-system"
_PODS = f"/api/v1/namespaces/{_NAMESPACE}/pods"
_REPLICA_SETS = f"/apis/apps/v1/namespaces/{_NAMESPACE}/replicasets"


def pod_of(world: World, host: Host) -> str:
    """Return the name of the pod that a machine must keep until its next long outage."""
    # In a real lab, a busy host may need any time to boot a machine.
    shortest = LOST_AFTER if world.lab.is_virtual else 0.0
    return f"{_NAME}-{host.name}-{sum(seconds >= shortest for seconds in host.outages.lengths())}"


def wrongly_deleted(world: World) -> frozenset[str]:
    """Return the names of the machines that have lost a pod although they had no long outage."""
    deleted: set[str] = set()
    for host in world.live:
        with suppress(OSError):
            deleted.update(world.engine.replaced_pods(host.machine))
    return frozenset(host.name for host in world.hosts.values() if pod_of(world, host) in deleted)


async def stored_pods(world: World) -> set[str]:
    """Return the names of the pods. Raises ApiUnavailable."""
    return {each["metadata"]["name"] for each in (await world.api.ask("GET", _PODS))["items"]}


async def create_pods(world: World) -> None:
    """Give each live machine its pod. If the API server fails, the next call does so."""
    if not world.engine.reports_replaced_pods:
        return
    with suppress(ApiUnavailable):
        stored = await stored_pods(world)
        for host in [each for each in world.live if pod_of(world, each) not in stored]:
            metadata = {"name": pod_of(world, host), "ownerReferences": [await _owner(world)]}
            spec = {"nodeName": await world.node_of(host), "containers": [{"name": "web", "image": "example.org/web"}]}
            await world.api.ask("POST", _PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


async def _owner(world: World) -> dict[str, Any]:
    kind = {"apiVersion": "apps/v1", "kind": "ReplicaSet"}
    found = (await world.api.ask("GET", f"{_REPLICA_SETS}?fieldSelector=metadata.name={_NAME}"))["items"]
    if not found:
        found = [await world.api.ask("POST", _REPLICA_SETS, {**kind, "metadata": {"name": _NAME}, "spec": {}})]
    return {**kind, "name": _NAME, "uid": found[0]["metadata"]["uid"], "controller": True}
