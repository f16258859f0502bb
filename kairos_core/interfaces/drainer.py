"""An optional ability of an engine: drains nodes for maintenance. `kairos_core.Kubectl` implements it."""

from typing import Protocol


class Drainer(Protocol):
    """Cordons, drains and uncordons nodes. A label marks the nodes that it has cordoned. Raises EngineError."""

    async def drain_labelled(self, name: str, label: str) -> None:
        """Drain a node, and label it unless it was cordoned before. The error names a pod that cannot be evicted."""

    async def labelled_nodes(self, label: str) -> list[str]:
        """Return the names of the nodes that have the label."""

    async def uncordon(self, name: str, label: str) -> None:
        """Make a node schedulable again, and remove the label."""
