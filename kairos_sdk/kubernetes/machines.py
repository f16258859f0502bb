"""Says which machine a Kubernetes Node is, from the masters' record. `Member.node` is only what a member claims."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from kairos_core import Member, PeerId
from kairos_core.kubernetes.node_records import NAME, NAMESPACE, parse_records, uid_of
from kairos_sdk.kubernetes.cache import Cache, Query
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.tables import Table

__all__ = ["NodeMachines", "NodeTables", "follow_nodes", "read_machine", "read_nodes"]

Records = Mapping[str, tuple[str, PeerId | None]]
"""The UID and the machine of each recorded Node, by name."""


class NodeMachines:
    """The machines of the Nodes at one moment. `nodes` has the UID of each Node, by name.

    A new Node has no record for some seconds, and a Node that was joined by hand never gets one. So a missing answer
    does not mean that a machine is gone.
    """

    def __init__(self, nodes: Mapping[str, str], records: Records, members: Iterable[Member]) -> None:
        self.nodes = frozenset(nodes)
        self.members = {each.peer: each for each in members}
        self._by_text = {str(peer): each for peer, each in self.members.items()}
        # A record outlives its Node, and says nothing about the next Node of that name.
        self._recorded = {name: peer for name, (uid, peer) in records.items() if peer and nodes.get(name) == uid}
        for member in self.members.values():
            # The administrator has named this successor, which may have taken over the Node of a restored cluster.
            if self._recorded.get(name := member.node.lower()) in member.predecessors:
                self._recorded[name] = member.peer
        self._nodes_of: dict[PeerId, list[str]] = {}
        for name, peer in sorted(self._recorded.items()):
            self._nodes_of.setdefault(peer, []).append(name)

    def member(self, peer: str) -> Member | None:
        """Return a member, given its peer ID as text."""
        return self._by_text.get(peer)

    def machine_of(self, node: str) -> Member | None:
        """Return the member that a Node is, or None if it has no record or its machine is no longer a member."""
        return self.members.get(self._recorded[node]) if node in self._recorded else None

    def nodes_of(self, peer: PeerId) -> list[str]:
        """Return the Nodes of a machine. A renamed machine has two, until a master has deleted the old one."""
        return self._nodes_of.get(peer, [])

    def is_like(self, other: NodeMachines) -> bool:
        """Return True if both have the same Nodes, records and peer IDs."""
        is_same_cluster = self.nodes == other.nodes and self.members.keys() == other.members.keys()
        return is_same_cluster and self._recorded == other._recorded

    def is_gone(self, node: str) -> bool:
        """Return True if a Node does not exist, or its recorded machine is no longer a member.

        That includes a machine that has been offline for a day. Before you delete anything, ask `nodes_of`.
        """
        return node not in self.nodes or (node in self._recorded and self._recorded[node] not in self.members)


@dataclass(frozen=True)
class NodeTables:
    """The watched Nodes and their records."""

    _nodes: Table[str]
    _records: Table[Records]

    @property
    def tables(self) -> tuple[Table[Any], ...]:
        """The tables that must be synced before `machines` is complete."""
        return self._nodes, self._records

    def machines(self, members: Iterable[Member]) -> NodeMachines:
        """Return the machines of the Nodes, given the members of the cluster. The cost grows with their number."""
        return NodeMachines(self._nodes.objects, self._records.objects.get(f"{NAMESPACE}/{NAME}", {}), members)


def _records(config_map: Object) -> Records:
    return {name: (record.uid, record.machine) for name, record in parse_records(config_map).items()}


_NODES = Query("Node", uid_of)
_RECORDS = Query("ConfigMap", _records, namespace=NAMESPACE, fields=f"metadata.name={NAME}")


@asynccontextmanager
async def follow_nodes(cache: Cache, changed: Callable[[], None]) -> AsyncIterator[NodeTables]:
    """Watch the Nodes and their records. A change of a Node's status does not call `changed`."""
    async with (
        cache.follow(_NODES, lambda _: changed()) as nodes,
        cache.follow(_RECORDS, lambda _: changed()) as records,
    ):
        yield NodeTables(nodes, records)


async def read_machine(api: KubernetesClient, node: Object, members: Iterable[Member]) -> Member | None:
    """Return the member that one Node is, without a watch. Raises EngineError."""
    records = _records(await api.get("ConfigMap", NAMESPACE, NAME) or {})
    name = node["metadata"]["name"]
    return NodeMachines({name: uid_of(node)}, records, members).machine_of(name)


async def read_nodes(api: KubernetesClient, members: Iterable[Member]) -> NodeMachines:
    """Return the machines of all Nodes, without a watch. Raises EngineError."""
    records = _records(await api.get("ConfigMap", NAMESPACE, NAME) or {})
    nodes = {node["metadata"]["name"]: uid_of(node) for node in await api.list("Node", only_metadata=True)}
    return NodeMachines(nodes, records, members)
