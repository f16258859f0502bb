"""Keeps the copy outside the cluster current. Only a machine with `p2p.offsite` loads this module."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from kairos_core import KairosError
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.highest_retention import HighestRetention
from kairos_fleet.backup.record import Record
from kairos_fleet.offsite.cluster_file import fingerprint_of_files, is_sealed_by
from kairos_fleet.offsite.copy import Copy, Outcome, possible_breaks
from kairos_fleet.offsite.expectation import TOPIC
from kairos_fleet.offsite.report import MAX_TEXT, Report
from kairos_fleet.offsite.setup_files import SetupFiles
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import IndexKey, with_index_key
from kairos_sdk.offsite.ownership import claim_copy, require_copy
from kairos_sdk.offsite.retention import CopyRetention
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite.writer_queue import WriterQueue
from kairos_sdk.offsite_owner import copy_owner
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.text import clean
from kairos_sdk.transfers.meter import TransferMeter
from kairos_sdk.transfers.watch import TransferState

if TYPE_CHECKING:
    from kairos_fleet.definition.kept_release import KeptRelease

logger = logging.getLogger(__name__)

LAST_RETRY = 900.0
"""The longest pause between two attempts of one machine. Some providers charge for each request."""

CHECK_INTERVAL = 86400
"""Seconds between two checks of a random file."""


class Writer:
    """Copies each new backup while this machine is the one that should.

    `cluster_uid` returns "" if it is unknown, and None during a restore. A new, empty cluster gets the settings of the
    lost one before its data, and must not add its own backup to the copy meanwhile.
    """

    def __init__(
        self,
        backups: Backups,
        settings: OffsiteSettings,
        cluster_uid: Callable[[], str | None],
        release: KeptRelease | None = None,
    ) -> None:
        self._release = release
        self._backups = backups
        self._host = backups.host
        self._me = backups.host.me.peer
        self._settings = with_index_key(settings, backups.host)
        self._cluster_uid = cluster_uid
        holdings = backups.holdings
        own = CopyRetention(holdings.retention, settings.keep_all)
        self._highest = HighestRetention(holdings.directory / "highest-retention.json", own)
        self._copied: Record | None = None
        self._queue = WriterQueue(self._host, TOPIC, settings, longest_pause=LAST_RETRY)
        self._report = replace(Report.from_json(self._queue.entry), destination=clean(settings.destination, MAX_TEXT))

    async def run(self) -> None:
        """Copy and check until cancelled."""
        self._compare_with_setup()
        self._report = replace(self._report, progress="")  # a restart has ended that upload
        await self._queue.wait_for_others()
        await finish_in_thread(self._highest.load)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if self._is_check_due() else self._time_to_check()):
                    await self._host.wait_until(self._next)
            if (record := self._next()) is None or await self._queue.wait_for_entries():
                continue
            try:
                await self._write(record)
                self._queue.note_success()
            except KairosError as error:
                self._note_error(clean(str(error), MAX_TEXT))
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._queue.fail(error)):  # `kairos backup create` ends the pause
                        await self._host.wait_until(partial(self._has_newer_backup, record))

    def _compare_with_setup(self) -> None:
        """Note what has changed since `kairos backup mirror`. Such changes take effect only when the agent starts."""
        sealed = self._settings.cluster_file
        has_former_key = bool(sealed and not is_sealed_by(sealed.get_secret_value(), self._host.signing_key))
        files = fingerprint_of_files(self._host.config_paths, self._settings) if sealed else ""
        at_setup = self._report.files or files
        self._report = replace(
            self._report, has_former_key=has_former_key, files=at_setup, has_edited_files=files not in ("", at_setup)
        )

    def _has_newer_backup(self, failed: Record) -> bool:
        wanted = self._next()
        return wanted is not None and wanted.blob != failed.blob

    def _next(self) -> Record | None:
        """Publish the report, and return the backup that this machine should copy or check now."""
        seen = self._backups.announcements
        seen.update()
        if self._me not in self._queue.entries():  # a former master
            publish_entry(self._host, TOPIC, None)
            return None
        self._publish()
        record = seen.best(of_current_masters=True)
        if (writer := self._queue.writer() or self._me) != self._me:
            self._stand_by(Report.from_json(self._queue.entries()[writer]), record)
            return None
        # A machine may still hold the backups of a lost cluster with the same file. Its copy is not ours to change.
        if record is None or self._cluster_uid() not in ("", record.snapshot.cluster_uid):
            return None
        if record.recipient != self._host.signing_key:  # it belongs to a former key's index, and must not expire
            return None
        is_copied = self._copied is not None and self._copied.blob == record.blob
        if is_copied and not self._is_check_due():
            return None
        return record if any(map(seen.is_reachable, seen.holders(record))) else None

    def _stand_by(self, writer: Report, newest: Record | None) -> None:
        """Withdraw the observations that the work of another master has made obsolete."""
        self._copied = None
        if newest is not None and writer.backup == newest.id and not writer.error:
            self._note(error="", undeleted="")
        if self._is_check_due():
            self._note(damaged="")

    async def _write(self, record: Record) -> None:
        settings = self._settings
        self._copied = None
        self._queue.begin()
        owner = copy_owner(self._host, record.scope)
        fetch = partial(self._backups.fetch, record.blob, (*record.holders, record.master))
        async with Store(Destination.from_settings(settings), limit_mbit=settings.limit_mbit, clock=self._now) as store:
            store.on_progress = partial(self._note_progress, TransferMeter())
            if self._report.backup:
                await require_copy(store)
            name = await claim_copy(store, record.snapshot.cluster_uid, owner, IndexKey.from_settings(settings))
            copy = Copy(store, settings, name, self._backups.holdings.retention, self._highest.value)
            files = SetupFiles(self._host, store, settings, name)
            if self._release:
                files.include_release(self._release.files_for(record.targets or {}), self._release.store)
            is_check = bool(self._report.checked) and self._is_check_due()
            if is_check:  # first, because `add` hides the damage that it repairs
                self._note(damaged=await copy.check(secrets.choice), checked=int(self._now()))
            outcome = await copy.add(record, fetch, self._now())
            if outcome.serials:
                await finish_in_thread(self._highest.note_write)
            self._backups.holdings.outside = possible_breaks(outcome.earlier)
            if outcome.lost:
                self._note(damaged=f"{outcome.lost[0]} is missing", checked=int(self._now()))
            elif outcome.is_first and self._report.backup:
                self._note(damaged="its index was missing or not valid", checked=int(self._now()))
            try:
                if outcome.serials:
                    await files.add(record, outcome.serials, verifies=is_check)
            except KairosError:
                await self._delete(copy, outcome, files)  # a full bucket may then have room
                raise
            checked = self._report.checked or int(self._now())
            self._note(backup=outcome.newest.id, time=outcome.newest.time, checked=checked, error="", progress="")
            await self._delete(copy, outcome, files)
        self._copied = record

    async def _delete(self, copy: Copy, outcome: Outcome, files: SetupFiles) -> None:
        try:
            await copy.delete(outcome.expired)
            if not copy.retention.keep_all:
                await files.delete_expired()
            self._note(undeleted="")
        except KairosError as error:  # the copy is complete all the same
            self._note(undeleted=clean(str(error), MAX_TEXT))

    def _time_to_check(self) -> float:
        """Return the seconds until the next check. After a clock has gone back, that is still at most a day."""
        return CHECK_INTERVAL - abs(self._now() - self._report.checked)

    def _is_check_due(self) -> bool:
        return self._time_to_check() <= 0

    def _now(self) -> float:
        return time.time() + self._host.clock_offset

    def _note_error(self, error: str) -> None:
        if error != self._report.error:
            logger.warning("cannot copy the backups to %s: %s", self._report.destination, error)
        self._note(error=error, progress="")

    def _note_progress(self, meter: TransferMeter, state: TransferState) -> None:
        self._note(progress=state.describe(meter))

    def _note(self, **changes: str | int) -> None:
        self._report = replace(self._report, **changes)  # type: ignore[arg-type]
        self._publish()

    def _publish(self) -> None:
        self._queue.publish(self._report.to_json())
