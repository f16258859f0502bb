"""An optional ability of an engine: drains nodes for maintenance. `kairos_core.Kubectl` implements it."""

from typing import Protocol


class Drainer(Protocol):
    """Cordons, drains and uncordons nodes. A label marks the nodes that it has cordoned. Raises EngineError."""

    async def drain_labelled(self, name: str, label: str) -> None:
        """Drain a node, and label it unless it was already cordoned. If an eviction fails, the error names the pod."""

    async def labelled_nodes(self, label: str) -> list[str]:
        """Return the names of the nodes that `drain_labelled` has cordoned and labelled."""

    async def uncordon(self, name: str, label: str) -> None:
        """Make a node schedulable again, and remove the label that `drain_labelled` has set."""
