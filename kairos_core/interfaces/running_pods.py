"""An optional ability of an engine: lists and stops the pods on this machine, without an API server."""

from abc import ABC, abstractmethod
from collections.abc import Collection

__all__ = ["RunningPods"]


class RunningPods(ABC):
    """The pods of this machine's container runtime, except static pods. A restore stops those that its backup lacks.

    Both methods may stop the engine's service, until the next `Engine.apply`. They raise EngineError.
    """

    @abstractmethod
    async def uids(self) -> set[str] | None:
        """Return the UIDs of the pods, or None if the engine cannot tell."""

    @abstractmethod
    async def stop(self, uids: Collection[str], *, except_replicas: bool = False) -> None:
        """Give each container of these pods its stop signal and its grace period, and return when all have ended.

        A *replica* is a pod of a Deployment or a DaemonSet that writes to no lasting volume. It does no harm if one
        runs beside its successor.
        """
