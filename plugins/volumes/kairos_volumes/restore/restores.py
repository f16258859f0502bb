"""Runs a director on the responsible master for each restore that is not finished."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING

from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_volumes import orders
from kairos_volumes.orders import Restore
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.volume import Volume

if TYPE_CHECKING:
    from kairos_volumes.restore.director import Director


class Restores:
    """`volume_of` returns the master's present description of a volume, given the UID of its claim."""

    def __init__(
        self, parts: SharedParts, connect: Callable[[], KubernetesClient], volume_of: Callable[[str], Volume | None]
    ) -> None:
        self._parts = parts
        self._connect = connect
        self._volume_of = volume_of
        self._directors: dict[tuple[str, ...], tuple[Director, asyncio.Task[None]]] = {}

    def update(self, *, is_responsible: bool) -> None:
        """Start and stop directors. Call it after each change of the ledger or of a volume."""
        current = self._groups() if is_responsible else {}
        for names, (_, task) in list(self._directors.items()):
            if names not in current or task.done():
                task.cancel()
                del self._directors[names]
        for names, group in current.items():
            if names not in self._directors and any(map(self._is_open, group)):
                from kairos_volumes.restore.director import Director  # noqa: PLC0415 - most masters never need it

                director = Director(self._parts, group, self._connect, self._volume_of)
                self._directors[names] = director, asyncio.create_task(director.run())

    def progress(self, uid: str) -> str:
        """Describe the current step of a claim's restore, or return ""."""
        for director, task in self._directors.values():
            if director.progress and not task.done() and any(order.uid == uid for order in director.group):
                return director.progress
        return ""

    async def close(self) -> None:
        """Stop all directors."""
        tasks = [task for _, task in self._directors.values()]
        self.update(is_responsible=False)
        await asyncio.gather(*tasks, return_exceptions=True)

    def _groups(self) -> dict[tuple[str, ...], list[Restore]]:
        """Return the orders that belong together, by their IDs."""
        groups = defaultdict(list)
        for name, order in sorted(orders.restores(self._parts.host).items()):
            groups[order.group or (name,)].append(order)
        return {tuple(order.id for order in group): group for group in groups.values()}

    def _is_open(self, order: Restore) -> bool:
        volume = self._volume_of(order.uid)
        if volume is None or volume.is_lost:
            return False
        return volume.is_switching or not volume.restore.startswith(order.id)
