"""Brings a finished backup to its holder at another site, and notices when a missing copy has been repaired."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from kairos_core import KairosError, PeerId
from kairos_sdk.errors import is_outage
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.peers.messages import Message
from kairos_volumes.backup.copies import COPIES, other_machines, rank_holders
from kairos_volumes.backup.delivery import Delivery
from kairos_volumes.backup.earlier import find_holders
from kairos_volumes.backup.history import History
from kairos_volumes.backup.progress import is_too_slow
from kairos_volumes.record import Record
from kairos_volumes.shared_parts import SharedParts

SHORT_COPY = 3.0
"""Seconds for which a backup waits for its second copy, so that a small one is reported only once, with both."""

FIRST_SEARCH = 15.0
"""Seconds until the first search for a copy that the holders have made. The time then doubles."""

LAST_SEARCH = 300.0
"""The limit of that time. It is below the delay of the notification about the missing copy."""


class SecondCopy:
    """Looks after the last backup in a volume's `history`. `report` is called when that has changed.

    A running copy is finished before a newer backup is sent. Otherwise, a slow line would never complete one.
    """

    def __init__(self, parts: SharedParts, history: History, report: Callable[[], None]) -> None:
        self._parts = parts
        self._history = history
        self._report = report
        self._has_changed = asyncio.Event()
        self._is_idle = asyncio.Event()
        self._delivery: Delivery | None = None
        self._delivered: Record | None = None
        self._sending: Record | None = None
        self._refused: set[PeerId] = set()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_machines())
            tasks.create_task(self._complete_copies())

    async def _watch_machines(self) -> None:
        """Search again when a machine joins or leaves, because the holders then copy backups by themselves."""
        known = self._other_machines()
        async for _ in self._parts.host.changes():
            if (machines := self._other_machines()) != known:
                known = machines
                self._has_changed.set()

    async def _complete_copies(self) -> None:
        history = self._history
        pause = FIRST_SEARCH
        while True:
            self._has_changed.clear()
            if history.last and history.follower:
                await self._send(history.last, history.follower)
                continue
            self._is_idle.set()
            try:
                await asyncio.wait_for(self._has_changed.wait(), pause if self._lacks_copy() else None)
                pause = FIRST_SEARCH
            except TimeoutError:
                await self._search()
                pause = min(2 * pause, LAST_SEARCH)

    async def start(self) -> None:
        """Take up a new backup, and wait briefly for its second copy."""
        self._has_changed.set()
        self._refused.clear()
        if self._history.follower:
            self._history.is_line_slow |= self._is_too_slow()
            self._is_idle.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_idle.wait(), SHORT_COPY)

    async def progress(self) -> Message:
        """Return the result of `Delivery.progress`, or nothing if no copy is running."""
        return await self._delivery.progress() if self._delivery else {}

    async def _send(self, record: Record, peer: PeerId) -> None:
        history = self._history
        self._sending = record
        self._delivery = Delivery(self._parts, peer, record.uid)
        self._delivery.is_replaceable = lambda: history.follower != peer or not self._parts.host.is_member(peer)
        try:
            await self._delivery.hold(record, history.holders)
        except KairosError as error:
            if history.last is record:
                self._replace(peer, error)
        else:
            history.is_line_slow = self._is_too_slow()
            self._delivered = record
            if history.last is record:
                history.follower = None
                history.holders = list(dict.fromkeys((*history.holders, peer)))
        self._delivery = None
        await self._save()

    def _replace(self, peer: PeerId, error: KairosError) -> None:
        """Choose another machine after a refusal. After an outage, `holding/repair.py` continues the copy."""
        history = self._history
        host = self._parts.host
        self._refused.add(peer)
        able = [each for each in host.cluster_members() if each.peer not in (*self._refused, *history.holders)]
        ranked = [] if is_outage(error) else rank_holders(host.me, able, ())
        history.follower = ranked[0] if ranked else None
        if not ranked:
            history.error = history.error or f"{self._parts.name_of(peer)}: {error}"

    def _is_too_slow(self) -> bool:
        if not (self._delivery and self._sending and self._delivered):  # the first copy is a full one
            return False
        span = self._sending.time - self._delivered.time
        return is_too_slow(self._delivery.busy_seconds, span, self._parts.settings.interval)

    def _other_machines(self) -> set[PeerId]:
        host = self._parts.host
        return {each.peer for each in other_machines(host.me, host.cluster_members())}

    def _lacks_copy(self) -> bool:
        others = self._other_machines()
        copies = others.intersection(self._history.holders)
        return self._history.last is not None and len(copies) < min(len(others), COPIES)

    async def _search(self) -> None:
        history = self._history
        host = self._parts.host
        online = {each.peer for each in other_machines(host.me, host.cluster_members()) if each.alive}
        if (record := history.last) is None or online <= set(history.holders):
            return
        found = [peer for peer in await find_holders(self._parts, record) if peer in online]
        if history.last is record and not set(found) <= set(history.holders):
            history.holders = list(dict.fromkeys((*history.holders, *found)))
            if not history.failures:
                history.error = ""
            await self._save()

    async def _save(self) -> None:
        with suppress(OSError):
            await finish_in_thread(self._history.save)
        self._report()
