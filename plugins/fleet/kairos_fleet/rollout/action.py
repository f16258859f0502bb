"""The interface between the rollout mechanism and one kind of change, such as an upgrade of Kubernetes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection

from kairos_fleet.rollout.order import Order
from kairos_fleet.rollout.rules import Need


class Action(ABC):
    """Carries out the orders of one kind on this machine. All methods raise KairosError with a message for the user.

    A method may be interrupted at any point, also by a restart of the agent that it causes itself. It is then called
    again with the same order.
    """

    @abstractmethod
    async def prepare(self, order: Order) -> Need:
        """Fetch and check everything that the order needs, without changing anything that runs."""

    @abstractmethod
    async def apply(self, order: Order) -> None:
        """Make the change, and return when the machine is healthy. Fail if that takes too long."""

    @abstractmethod
    async def revert(self, order: Order) -> None:
        """Go back after `apply` has failed, and return when the machine is healthy. Fail if going back is unsafe."""

    def files(self, order: Order) -> Collection[str]:
        """Return the hashes of the blobs that this machine keeps for as long as the order exists."""
        return ()
