"""Reads and changes Kubernetes Nodes, and the ConfigMap that records which machine each Node belongs to.

The records are not annotations, because they must outlive a Node, and a kubelet may change its own annotations.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime

from kairos_core.cluster.removal.node_sync import Node, Record
from kairos_core.errors import EngineError
from kairos_core.kubernetes.node_pods import NodePods
from kairos_core.kubernetes.objects import ClusterObjects, Object
from kairos_core.model import PeerId

# The ConfigMap that records which machine each Node belongs to.
NAMESPACE = "kube-system"
NAME = "kairos-nodes"

_ORIGIN = "_origin"
"""The key of the last restore after which all Nodes were checked. Every other key is a node name."""


class NodeRecords:
    """The Nodes of a cluster, and their records. All methods raise EngineError."""

    def __init__(self, kubeconfig: str) -> None:
        self._kubeconfig = kubeconfig
        self._objects = ClusterObjects(kubeconfig, "kairos")
        self._read: dict[str, Object] = {}

    async def outlines(self) -> list[Node]:
        """Return all Nodes, with only their names, UIDs, ages and labels."""
        return [_node(item) for item in await self._objects.list("Node", only_metadata=True)]

    async def node(self, name: str) -> Node | None:
        found = await self._objects.get("Node", "", name)
        if found is None:
            return None
        self._read[name] = {**found, "kind": "Node"}
        return _node(found)

    async def patch(self, name: str, fields: Object) -> None:
        """Patch a Node, unless it has changed since `node` returned it."""
        await self._objects.amend(self._read[name], fields)

    async def delete(self, name: str) -> None:
        """Delete the Node that `node` has returned, and its pods, which would keep their addresses and Secrets."""
        pods = NodePods(self._kubeconfig, name)
        await pods.delete(await pods.list())  # first, because nothing reminds a master of a deleted Node
        await pods.delete_node(self._read[name]["metadata"].get("uid"))
        await pods.remove()

    async def load(self) -> tuple[dict[str, Record], str]:
        """Return the records by node name, and the ID of the last restore that was checked."""
        config_map = await self._objects.get("ConfigMap", NAMESPACE, NAME) or {}
        return parse_records(config_map), (config_map.get("data") or {}).get(_ORIGIN, "")

    async def store(self, records: Mapping[str, Record | None], origin: str = "") -> None:
        """Change some records; None deletes one."""
        data = {name: record and _text(record) for name, record in records.items()}
        data |= {_ORIGIN: origin} if origin else {}
        wanted = {"kind": "ConfigMap", "metadata": {"namespace": NAMESPACE, "name": NAME}, "data": data}
        if data and not await self._objects.apply(wanted):
            raise EngineError(f"the ConfigMap {NAME} is not from Kairos. Run: kubectl -n {NAMESPACE} delete cm {NAME}")


def parse_records(config_map: Object) -> dict[str, Record]:
    """Return the valid records in the ConfigMap, by node name."""
    records = {}
    for name, text in (config_map.get("data") or {}).items():
        with suppress(ValueError, TypeError, KeyError):
            records[name] = _record(json.loads(text))
    return records


def uid_of(node: Object) -> str:
    """Return what distinguishes a Node from earlier ones of its name."""
    return str(node["metadata"].get("uid") or node["metadata"]["creationTimestamp"])


def is_silent(node: Object) -> bool:
    """Return True if Kubernetes has noticed that the kubelet of a Node no longer reports."""
    conditions = node.get("status", {}).get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "Unknown") for each in conditions)


def _node(item: Object) -> Node:
    metadata = item["metadata"]
    spec = item.get("spec", {})
    status = item.get("status", {})
    return Node(
        name=metadata["name"],
        uid=uid_of(item),
        created=datetime.fromisoformat(metadata["creationTimestamp"]).timestamp(),
        labels=metadata.get("labels", {}),
        taints=tuple(spec.get("taints") or ()),
        addresses=frozenset(each["address"] for each in status.get("addresses", ())),
        is_silent=is_silent(item),
        is_cordoned=spec.get("unschedulable") is True,
    )


def _text(record: Record) -> str:
    fields = asdict(record) | {"machine": record.machine and str(record.machine)}
    return json.dumps({name: value for name, value in fields.items() if value})


def _record(fields: Object) -> Record:
    return Record(
        uid=str(fields["uid"]),
        machine=PeerId.parse(str(fields["machine"])) if "machine" in fields else None,
        cluster=str(fields.get("cluster", "")),
        is_saved=fields.get("is_saved") is True,
        labels=dict(fields.get("labels", {})),
        taints=tuple({**taint, "key": taint["key"], "effect": taint["effect"]} for taint in fields.get("taints", ())),
        was_cordoned=fields.get("was_cordoned") is True,
    )
