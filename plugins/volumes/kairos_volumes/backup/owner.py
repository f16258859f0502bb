"""Backs up the volumes that the master assigns to this machine, on schedule and on order, and reports on them.

A volume that has moved is no longer assigned to its old machine, so a machine that returns ignores its stale copy.
"""

from __future__ import annotations

import asyncio
import json
import logging
import shutil
import time
from collections import defaultdict
from contextlib import suppress

from kairos_core import KairosError, PeerId
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_volumes import orders
from kairos_volumes.backup.freeze import thaw_leftovers
from kairos_volumes.backup.history import History
from kairos_volumes.backup.taking import take_backup
from kairos_volumes.cluster.listing import ask_master
from kairos_volumes.parts import Parts
from kairos_volumes.record import is_token
from kairos_volumes.restore.steps import Steps, require_stopped
from kairos_volumes.topics import MAX_ENTRY, REPORTS, VOLUMES, of_master, report_key
from kairos_volumes.volume import Report, Volume

logger = logging.getLogger(__name__)

FIRST_DELAY, DELAY_AFTER_MOVE = 300.0, 60.0
"""Seconds from the arrival of a volume to its first backup here, so that its application can start undisturbed."""

FIRST_RETRY, ASK_AGAIN = 60.0, 2.0
"""Seconds until a failed backup is repeated, which doubles up to the interval, and until the master is asked again."""

LATE = 900.0
"""Seconds by which a backup may miss its time, in addition to one interval, before it counts as late."""

AT_ONCE = 2
"""Scheduled backups that run at the same time, so that one large volume does not hold up all others."""


class Owner:
    """Runs one task for each volume of this machine."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._host, self._settings = parts, parts.host, parts.settings
        self._directory = parts.directory / "owner"
        self._volumes: dict[str, Volume] = {}
        self._histories: dict[str, History] = {}
        self._since: dict[str, float] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._slots, self._steps = asyncio.Semaphore(AT_ONCE), Steps()
        for work in self._directory.glob("*"):
            thaw_leftovers(work)

    async def run(self) -> None:
        running: dict[tuple[Volume, bool], asyncio.Task[None]] = {}
        seen = None
        async with asyncio.TaskGroup() as tasks, self._steps:
            async for _ in self._host.changes():
                while (version := of_master(self._host, VOLUMES)[1].get("version")) not in (seen, None):
                    try:
                        listing = await ask_master(self._parts, only_mine=True)
                    except KairosError as error:
                        logger.debug("cannot get the list of volumes: %s", error)
                        await asyncio.sleep(ASK_AGAIN)
                        continue
                    seen, volumes = version, [Volume.from_json(each) for each in listing["volumes"]]
                    await self._assign([each for each in volumes if is_token(each.uid)])
                    is_on = listing["is_enabled"] is True and self._settings.enable is not False
                    wanted = {(each, is_on) for each in self._volumes.values() if not each.is_switching}
                    for key in running.keys() - wanted:
                        running.pop(key).cancel()
                    running |= {key: tasks.create_task(self._look_after(*key)) for key in wanted - running.keys()}

    async def _assign(self, volumes: list[Volume]) -> None:
        self._volumes = {each.uid: each for each in volumes if not each.is_stranded}
        self._since = {uid: self._since.get(uid, time.time()) for uid in self._volumes}
        self._histories = {
            uid: self._histories.get(uid) or History.load(self._directory / uid) for uid in self._volumes
        }
        self._report()
        for work in self._directory.glob("*"):
            if work.name not in self._volumes and not self._locks[work.name].locked():
                await asyncio.to_thread(shutil.rmtree, work, ignore_errors=True)

    async def _look_after(self, volume: Volume, is_scheduled: bool) -> None:
        history, interval = self._histories[volume.uid], self._settings.interval
        if history.last is None:
            delay = DELAY_AFTER_MOVE if volume.restore else FIRST_DELAY
            pause = self._since[volume.uid] + min(delay, interval) - time.time()
        else:
            pause = min(history.last.time - time.time(), 0) + interval
        while True:
            order = await self._next_order(volume, history, pause if is_scheduled and volume.mode != "no" else None)
            began = time.monotonic()
            with suppress(KairosError):
                if order:
                    await self._back_up(volume, order)
                else:
                    async with self._slots:
                        await self._back_up(volume)
            retry = min(FIRST_RETRY * 2 ** min(history.failures - 1, 16), interval)
            pause = retry if history.failures else max(began + interval - time.monotonic(), interval / 10)

    async def _next_order(self, volume: Volume, history: History, timeout: float | None) -> str:
        """Return the ID of a new order for a backup, or "" once the time is up."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                async for _ in self._host.changes():
                    if history.last and history.last.time < (orders.read(self._host, "forget", volume.claim) or 0):
                        history.last, history.holders, history.needed = None, [], 0  # the holders delete it
                        self._since[volume.uid] = time.time()
                        self._report()
                    match orders.read(self._host, "backup", volume.claim):
                        case [order, owner] if owner == volume.owner and order != history.order and is_token(order):
                            return str(order)
        return ""

    async def _back_up(self, volume: Volume, order: str = "", *, is_for_move: bool = False) -> History:
        history = self._histories[volume.uid]
        async with self._locks[volume.uid]:
            try:
                record = await take_backup(self._parts, volume, history, order)
                logger.info("backed up the volume %s as %s", volume.claim, record.id)
                history.failures = 0
            except Exception as error:  # the operator must learn of every failure, also of a bug
                is_bug = not isinstance(error, KairosError)
                reason = f"it has failed with {error!r}; see the agent's log" if is_bug else str(error)
                if reason != history.error:
                    logger.warning("cannot back up the volume %s: %s", volume.claim, reason, exc_info=is_bug)
                history.error, history.failures = reason, history.failures + 1
            if order and not is_for_move:
                history.order = order
                with suppress(OSError):
                    await asyncio.to_thread(history.save)
        self._report()
        if history.failures:
            raise OperationError(history.error)
        return history

    async def on_last_backup(self, caller: PeerId, request: Message) -> Message:
        """Take the last backup of a volume that moves, after its pods have stopped."""
        self._parts.require_master(caller)
        order = orders.restores(self._host).get(str(request.get("order")))
        volume = self._volumes.get(order.uid) if order and order.is_move else None
        if order is None or volume is None or not volume.is_switching:
            return {"state": "waiting"}

        async def back_up() -> Message:
            await require_stopped(volume.path)
            history = await self._back_up(volume, order.id, is_for_move=True)
            assert history.last is not None
            if history.last.live:
                raise OperationError(f"the last backup is not consistent, because {history.last.live}")
            return {"state": "done", "record": history.last.to_json(), "sources": list(map(str, history.holders))}

        return await self._steps.poll(order.id, back_up)

    def _report(self) -> None:
        """Publish the state of each volume. Long texts are cut until the entry fits."""
        reports = {report_key(uid): self._report_on(uid, history) for uid, history in self._histories.items()}
        for limit in (400, 120, 40, 8):
            entry = {
                key: [*each[:3], each.live[:limit], each.error[:limit], each.order] for key, each in reports.items()
            }
            if len(json.dumps(entry)) <= MAX_ENTRY:
                break
        with suppress(KairosError):  # the ledger is full, which the status shows
            self._host.publish(REPORTS, entry or None)

    def _report_on(self, uid: str, history: History) -> Report:
        last, interval = history.last, self._settings.interval
        deadline = int((last.time + interval if last else self._since[uid]) + interval + LATE)
        holders = " ".join(peer.short for peer in history.holders)
        return Report(
            last.time if last else 0, deadline, holders, last.live if last else "", history.error, history.order
        )
