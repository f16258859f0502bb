"""The kinds of rollouts, and their interface. Each is imported only when the cluster has an order of that kind."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from importlib import import_module

from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need
from kairos_fleet.settings import WHY_REFUSED
from kairos_sdk.errors import OperationError

ACTIONS = {
    "agent": "kairos_fleet.agent.action:UpgradeAgent",
    "settings": "kairos_fleet.apply.action:ApplySettings",
    "kubernetes": "kairos_fleet.kubernetes.action:KubernetesUpgrade",
    "restart": "kairos_fleet.restart.action:Restart",
}
"""The `Action` of each kind, as MODULE:CLASS. The class is called with the `Fleet`."""


class Action(ABC):
    """Carries out one kind of rollout on this machine. All methods raise KairosError with a message for the user.

    A method may be interrupted at any point, also by a restart of the agent that it causes itself. It is then called
    again with the same order.
    """

    @abstractmethod
    async def prepare(self, order: Order) -> Need:
        """Fetch and check everything that the rollout needs, without affecting running services."""

    @abstractmethod
    async def apply(self, order: Order) -> None:
        """Make the change, and return when the machine is healthy. Fail if that takes too long."""

    @abstractmethod
    async def revert(self, order: Order) -> None:
        """Roll back after `apply` has failed, and return when the machine is healthy. Fail if a rollback is unsafe."""

    def files(self, order: Order) -> Collection[str]:
        """Return the hashes of the downloaded files that this machine must keep while the rollout order exists."""
        return ()


class Actions:
    """Creates the handler for each kind of rollout on first use. `accepts` lists the kinds that this machine allows."""

    def __init__(self, fleet: object, accepts: tuple[str, ...]) -> None:
        self._fleet = fleet
        self.accepts = accepts
        self._created: dict[str, Action] = {}

    async def load(self, kind: str) -> Action:
        """Return the handler like `of`, but import it in a thread, so that a slow machine still answers its peers."""
        if kind in ACTIONS and kind not in self._created:
            await asyncio.to_thread(import_module, ACTIONS[kind].partition(":")[0])
        return self.of(kind)

    def of(self, kind: str) -> Action:
        """Return the handler for a kind of rollout. Raises OperationError if this machine does not accept that kind."""
        if kind not in ACTIONS:
            raise OperationError(
                f"the machine's Kairos version does not know rollouts of the kind {kind}. Upgrade its agent"
            )
        if kind not in self.accepts:
            raise OperationError(f"the machine refuses this rollout: {WHY_REFUSED.format(kind)}")
        if kind not in self._created:
            module, _, name = ACTIONS[kind].partition(":")
            self._created[kind] = getattr(import_module(module), name)(self._fleet)
        return self._created[kind]

    def files(self, orders: Iterable[Order]) -> list[str]:
        """Return the hashes of the downloaded files that this machine must keep for these rollouts."""
        followed = (order for order in orders if order.kind in ACTIONS and order.kind in self.accepts)
        return [digest for order in followed for digest in self.of(order.kind).files(order)]
