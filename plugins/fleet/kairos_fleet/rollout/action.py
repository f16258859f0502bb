"""The interface between the rollout mechanism and one kind of change, such as an upgrade of Kubernetes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection

from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need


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
