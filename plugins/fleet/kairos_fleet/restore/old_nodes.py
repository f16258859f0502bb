"""Deletes the Node objects of the masters in a restored backup, so that Kubernetes moves their pods."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from typing import Any

from kairos_core import ClusterObjects, EngineError, JobHost, Member, NodePods

logger = logging.getLogger(__name__)

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
"""A former master that has rejoined as a worker has a new Node without this label."""

RETRY = 10.0


def is_node_of(node: Mapping[str, Any], members: Iterable[Member]) -> bool:
    """Return True if a Node has the name or the address of one of these machines."""
    known = {node["metadata"]["name"], *(each.get("address") for each in node.get("status", {}).get("addresses", ()))}
    return any(member.name.lower() in known or member.address in known - {None} for member in members)


async def delete_old_masters(host: JobHost) -> None:
    """Delete all control-plane Nodes except those of the current masters, and their pods. Retries until done."""
    reported, old = "", dict[str, str | None]()
    while True:
        try:
            if (kubeconfig := host.kubeconfig) is not None and (cluster := host.cluster) is not None:
                masters = [member for member in host.members() if member.peer in cluster.masters]
                await _delete(kubeconfig.get_secret_value(), masters, old)
                return
        except EngineError as error:
            if str(error) != reported:
                logger.warning("cannot delete the Nodes of former masters yet: %s", error)
            reported = str(error)
        await asyncio.sleep(RETRY)


async def _delete(kubeconfig: str, masters: list[Member], old: dict[str, str | None]) -> None:
    """Try once to delete the old masters' Nodes. `old` tracks Nodes whose pods may still exist. Raises EngineError."""
    for node in await ClusterObjects(kubeconfig, "kairos-fleet").list("Node", CONTROL_PLANE):
        if CONTROL_PLANE in node["metadata"].get("labels", ()) and not is_node_of(node, masters):
            old[node["metadata"]["name"]] = node["metadata"].get("uid")
    for name, uid in list(old.items()):
        pods = NodePods(kubeconfig, name)
        await pods.delete_node(uid)
        # If the machine rejoins, it gets a new pod subnet. Pods that outlived its Node would keep unusable addresses.
        await pods.delete(await pods.list())
        del old[name]
        logger.info("deleted the Node and the pods of the former master %s", name)
