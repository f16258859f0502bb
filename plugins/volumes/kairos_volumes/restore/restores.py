"""Runs a director on the responsible master for each restore that is not finished, and publishes its step."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from kairos_core import Finding, Severity
from kairos_core.model import Command
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.peers.entries import publish_entry
from kairos_volumes import orders
from kairos_volumes.orders import Restore
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import MAX_ENTRY, MAX_STEP, RESTORES
from kairos_volumes.volume import Volume

if TYPE_CHECKING:
    from kairos_volumes.restore.director import Director

MAX_LISTED = 120
"""Restores in the ledger entry. Each step then has room for 40 characters, as the job needs to say that it waits."""


class Restores:
    """`volume_of` returns the master's present description of a volume, given the UID of its claim."""

    def __init__(
        self, parts: SharedParts, connect: Callable[[], KubernetesClient], volume_of: Callable[[str], Volume | None]
    ) -> None:
        self._parts = parts
        self._connect = connect
        self._volume_of = volume_of
        self._directors: dict[tuple[str, ...], tuple[Director, asyncio.Task[None]]] = {}

    def update(self, *, is_responsible: bool, is_known: bool = True) -> None:
        """Start and stop directors. Call it after each change of the ledger or of a volume.

        Until the list of volumes `is_known`, the published steps stay: no director does not yet mean no work.
        """
        current = self._groups() if is_responsible else {}
        for names, (_, task) in list(self._directors.items()):
            if names not in current or task.done():
                task.cancel()
                del self._directors[names]
        for names, group in current.items():
            if names not in self._directors and any(map(self._is_open, group)):
                from kairos_volumes.restore.director import Director  # noqa: PLC0415 - most masters never need it

                director = Director(self._parts, group, self._connect, self._volume_of, self._publish)
                self._directors[names] = director, asyncio.create_task(director.run())
        if is_known or not is_responsible:
            self._publish()

    def progress(self, uid: str) -> str:
        """Describe the current step of a claim's restore, or return ""."""
        director = self._director_of(uid)
        return director.progress if director else ""

    def is_swapping(self, uid: str) -> bool:
        """Return True if it is too late to cancel a claim's restore."""
        director = self._director_of(uid)
        return director is not None and director.is_swapping

    async def close(self) -> None:
        """Stop all directors. Their published steps stay, because the work is not finished."""
        tasks = [task for _, task in self._directors.values()]
        self._directors.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _working(self) -> list[Director]:
        return [director for director, task in self._directors.values() if director.progress and not task.done()]

    def _director_of(self, uid: str) -> Director | None:
        return next((each for each in self._working() if any(order.uid == uid for order in each.group)), None)

    def _publish(self) -> None:
        host = self._parts.host
        if host.kubeconfig is None:  # the job publishes that the restores wait
            return
        rows = {
            each.group[0].id: {"step": each.progress, "is_swapping": each.is_swapping, "is_waiting": each.is_waiting}
            for each in self._working()
        }
        entry = fitting_steps(rows)
        publish_entry(host, RESTORES, entry or None)
        self._parts.findings.pop("restores", None)
        if more := len(rows) - len(entry):
            message = f"{more} more restores or moves of volumes are running than the status lists"
            remedy = Command("kairos volume list")
            self._parts.findings["restores"] = Finding(
                "volumes", Severity.NOTE, message, remedy, code="more-volume-restores"
            )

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


def fitting_steps(rows: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
    """Return the first rows of the entry `volume-restores`, with their steps cut until it fits."""
    listed = list(rows.items())[:MAX_LISTED]
    for limit in (MAX_STEP, 80, 40, 0):
        entry = {name: {**row, "step": row["step"][:limit]} for name, row in listed}
        if len(json.dumps(entry)) <= MAX_ENTRY:
            break
    return entry
