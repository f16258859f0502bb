"""Runs a director on the responsible master for each restore that is not finished."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_volumes import orders
from kairos_volumes.parts import Parts
from kairos_volumes.volume import Volume

if TYPE_CHECKING:
    from kairos_volumes.restore.director import Director


class Restores:
    """`volume_of` returns the master's present description of a volume, given the UID of its claim."""

    def __init__(
        self, parts: Parts, connect: Callable[[], KubernetesClient], volume_of: Callable[[str], Volume | None]
    ) -> None:
        self._parts = parts
        self._connect = connect
        self._volume_of = volume_of
        self._directors: dict[str, tuple[Director, asyncio.Task[None]]] = {}

    def update(self, *, is_responsible: bool) -> None:
        """Start and stop directors. Call it after each change of the ledger or of a volume."""
        current = orders.restores(self._parts.host) if is_responsible else {}
        for name, (_, task) in list(self._directors.items()):
            if name not in current or task.done():
                task.cancel()
                del self._directors[name]
        for order in current.values():
            volume = self._volume_of(order.uid)
            is_open = volume is not None and (volume.is_switching or not volume.restore.startswith(order.id))
            if is_open and order.id not in self._directors:
                from kairos_volumes.restore.director import Director  # noqa: PLC0415 - most masters never need it

                director = Director(self._parts, order, self._connect, lambda: asyncio.sleep(0.5))
                self._directors[order.id] = director, asyncio.create_task(director.run())

    def progress(self, uid: str) -> str:
        """Describe the current step of a claim's restore, or return ""."""
        return next((each.progress for each, _ in self._directors.values() if each.order.uid == uid), "")

    async def close(self) -> None:
        """Stop all directors."""
        tasks = [task for _, task in self._directors.values()]
        self.update(is_responsible=False)
        await asyncio.gather(*tasks, return_exceptions=True)
