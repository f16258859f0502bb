"""Backs up the claims of one group together, and keeps the outcome in the history of each."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

from kairos_core import KairosError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.host.heavy_work import MEMORY_TIMEOUT, HeavyWork, OutOfMemoryError
from kairos_sdk.peers.messages import Message
from kairos_volumes.backup.disks import MissingDirectoryError
from kairos_volumes.backup.earlier import find_earlier_backups
from kairos_volumes.backup.freeze import Freeze, freeze_limit
from kairos_volumes.backup.group import Group
from kairos_volumes.backup.history import History
from kairos_volumes.backup.rollback import notice_rollback
from kairos_volumes.backup.second_copy import SecondCopy
from kairos_volumes.backup.taking import Plan, take_backup
from kairos_volumes.restic.memory import FURTHER_MEMORY, RESTIC_MEMORY, WAIT_WHILE_STOPPED
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.volume import Volume

logger = logging.getLogger(__name__)

SHORTEST_WAIT = 30.0
"""Seconds that a claim waits for the others of its group, even if half of the interval is less."""

MAX_SEARCHES = 4
"""Volumes whose backups are searched at the same time. Each search opens a stream to every machine."""


class Runs:
    """`volumes` and `histories` are those of this machine, by UID. `report` is called when a history has changed."""

    def __init__(
        self,
        parts: SharedParts,
        volumes: Mapping[str, Volume],
        histories: Mapping[str, History],
        report: Callable[[], None],
    ) -> None:
        self._parts = parts
        self._volumes = volumes
        self._histories = histories
        self._report = report
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._freezing = asyncio.Lock()
        self._searches = asyncio.Semaphore(MAX_SEARCHES)
        self._second_copies: dict[str, SecondCopy] = {}
        self._heavy_work: dict[str, HeavyWork] = {}

    async def make_second_copies(self, uid: str) -> None:
        """Complete the copies of a volume's backups, until cancelled."""
        self._second_copies[uid] = SecondCopy(self._parts, self._histories[uid], self._report)
        try:
            await self._second_copies[uid].run()
        finally:
            del self._second_copies[uid]

    async def progress(self, uid: str) -> Message:
        """Return the progress of a volume's running backup, or else of its second copy."""
        if (work := self._heavy_work.get(uid)) and work.waiting:
            return {"message": work.waiting}
        if (history := self._histories.get(uid)) and history.read_progress:
            return await history.read_progress()
        return await self._second_copies[uid].progress() if uid in self._second_copies else {}

    def is_busy(self, uid: str) -> bool:
        """Return True while a backup uses a volume's work directory."""
        return uid in self._locks and self._locks[uid].locked()

    async def notice_rollbacks(self, uids: Sequence[str]) -> bool:
        """Report the volumes that have gone back in time with this machine's disk. Return True if there is one."""
        is_found = False
        for uid in uids:
            with suppress(KairosError):  # the next backup tries again
                async with self._locks[uid], self._searches:
                    is_found |= await notice_rollback(self._parts, self._volumes[uid], self._histories[uid])
        if is_found:
            self._report()
        return is_found

    async def back_up(self, uids: Sequence[str], order: str = "") -> None:
        """Back up a group. The failure of one claim does not stop the others."""
        await self.notice_rollbacks(uids)
        volumes = [self._volumes[uid] for uid in uids]
        try:
            async with self._reserve_memory(volumes, MEMORY_TIMEOUT) as work:
                await self._back_up_group(volumes, order, work)
        except OutOfMemoryError as error:
            for volume in volumes:
                self._note_failure(volume, error)
            self._report()

    async def _back_up_group(self, volumes: Sequence[Volume], order: str, work: HeavyWork) -> None:
        has_dump, missing = await self._run_commands(volumes)
        patience = max(self._parts.settings.interval / 2, SHORTEST_WAIT)
        plan = Plan(
            group=Group([each.uid for each in volumes], patience, self._new_freeze),
            order=order,
            has_dump=has_dump,
            missing=missing,
            was_good=self._note_last_good(volumes),
            other_paths=self._paths(),
            heavy_work=work,
        )
        async with asyncio.TaskGroup() as tasks:
            for volume in volumes:
                tasks.create_task(self._back_up(volume, plan))
        self._note_last_good(volumes)

    async def back_up_stopped(self, volume: Volume, order: str, group_id: str) -> History:
        """Take the last backup of a volume that moves. Raises OperationError."""
        history = self._histories[volume.uid]
        async with self._reserve_memory([volume], WAIT_WHILE_STOPPED) as work:
            plan = Plan(group=None, group_id=group_id, order=order, other_paths=self._paths(), heavy_work=work)
            await self._back_up(volume, plan)
        if history.failures and history.has_found_no_holder:
            raise OutageError(history.error)
        if history.failures:
            raise OperationError(history.error)
        return history

    @asynccontextmanager
    async def _reserve_memory(self, volumes: Sequence[Volume], timeout: float) -> AsyncIterator[HeavyWork]:
        """Reserve for all claims at once, before any pod dumps its data or is frozen. Raises OutOfMemoryError."""
        size = RESTIC_MEMORY + (len(volumes) - 1) * FURTHER_MEMORY
        work = HeavyWork(f"the backup of {volumes[0].claim}", size, self._parts.name_of(self._parts.me))
        self._heavy_work |= {each.uid: work for each in volumes}
        try:
            async with work.reserve(timeout):
                yield work
        finally:
            for each in volumes:
                self._heavy_work.pop(each.uid, None)

    async def _run_commands(self, volumes: Sequence[Volume]) -> tuple[bool, str]:
        """Return whether the pods' backup commands take the place of the freeze, and why one has failed."""
        if not any(each.has_command for each in volumes):
            return False, ""
        from kairos_volumes.backup.dump_commands import run_backup_commands  # noqa: PLC0415 - most nodes never need it

        try:
            return await run_backup_commands(self._parts, volumes), ""
        except KairosError as error:
            return False, str(error)

    def _note_last_good(self, volumes: Sequence[Volume]) -> bool:
        """Remember a group's last backups if all are good, and from one moment. Return True if all are consistent."""
        histories = [self._histories[each.uid] for each in volumes]
        records = [each.last for each in histories if each.last and not each.last.missing]
        if len(records) < len(volumes) or len({each.id for each in records}) > 1:
            return False
        if volumes[0].mode == "live" or all(each.is_good for each in records):
            for history in histories:
                history.last_good = records[0].id
        return not any(each.live for each in records)

    def _new_freeze(self, uids: Collection[str]) -> Freeze:
        volumes = [self._volumes[uid] for uid in uids]
        directories = [Path(each.path).resolve() for each in volumes]
        limit = freeze_limit(self._parts.settings.freeze_limit, volumes)
        return Freeze(directories, self._histories[volumes[0].uid].work, limit, self._freezing)

    def _paths(self) -> list[str]:
        return [each.path for each in self._volumes.values()]

    async def _back_up(self, volume: Volume, plan: Plan) -> None:
        history = self._histories[volume.uid]
        try:
            async with self._locks[volume.uid]:
                await self._take(volume, history, plan)
        except Exception as error:  # the operator must learn of every failure, also of a bug
            self._note_failure(volume, error)
        finally:
            if plan.group is not None:
                plan.group.leave(volume.uid)
        self._report()

    def _note_failure(self, volume: Volume, error: Exception) -> None:
        history = self._histories[volume.uid]
        is_bug = not isinstance(error, KairosError)
        reason = f"it has failed with {error!r}; see the agent's log" if is_bug else str(error)
        if reason != history.error:
            logger.warning("cannot back up the volume %s: %s", volume.claim, reason, exc_info=error if is_bug else None)
        history.error = reason
        history.failures += 1
        history.lacks_directory = isinstance(error, MissingDirectoryError)

    async def _take(self, volume: Volume, history: History, plan: Plan) -> None:
        if history.is_new:
            with suppress(KairosError):
                await find_earlier_backups(self._parts, volume, history)
        is_final = False
        while not is_final:
            is_final = await take_backup(self._parts, volume, history, plan)
            assert history.last is not None
            logger.info("backed up the volume %s as %s", volume.claim, history.last.id)
            history.failures = 0
            history.lacks_directory = False
            if second_copy := self._second_copies.get(volume.uid):  # there is none while the volume moves
                await second_copy.start()
            self._report()
            plan = replace(plan, was_good=False)
