"""Takes backups on a master, on schedule and on request, and copies them to other machines."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from kairos_core import ClusterInfo, Datastore, EngineState, ExternalDatastoreError, KairosError
from kairos_core.crypto.seal import seal_for
from kairos_fleet.backup import packing
from kairos_fleet.backup.copying import Copier
from kairos_fleet.backup.earlier import EarlierBackups
from kairos_fleet.backup.history import HistoryKeeper
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.record import KEY_CONTEXT, MAX_ADOPTED_SERIAL, Listed, Record, describe_omitted
from kairos_fleet.files import make_directory, write_file
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.settings import BackupSettings
from kairos_sdk.backup_requests import pending_request, withdraw_request
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.text import format_size

logger = logging.getLogger(__name__)

FIRST_DELAY = 15.0
"""Seconds between Kubernetes becoming ready and a backup. Workers join in this time."""

TURN = 60.0
"""Seconds by which each further master lags behind the schedule, so that it takes a backup only if the others fail."""

LOOK = 5.0
"""Seconds between two checks whether a backup or a copy is due."""

RETRY = 60.0
"""Seconds until a failed backup is retried. Each further failure adds as many."""

LAST_RETRY = 900.0
"""Seconds at which that pause stops growing."""

TOLERATED_FAILURES = 2
"""Failures in a row that cause no warning yet."""

LONGEST_BACKUP = 1800.0
"""Seconds after which a backup is abandoned, so that a hanging snapshot does not block all later ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Occasion:
    """The options of `MasterDuties.create` that shape the backup."""

    is_final: bool
    is_manual: bool
    accepts: bool


class MasterDuties:
    """Takes and copies this master's backups."""

    def __init__(
        self,
        holdings: Holdings,
        inventory: Inventory,
        settings: BackupSettings,
        listing: Callable[[], Awaitable[list[Listed]]],
    ) -> None:
        self._holdings = holdings
        self._host = holdings.host
        self._settings = settings
        self._copier = Copier(holdings, inventory)
        self._earlier = EarlierBackups(holdings, listing)
        self._history = HistoryKeeper(holdings, listing)
        self._is_scheduled = settings.enable
        self._lock = asyncio.Lock()
        self._created = asyncio.Event()
        self._copied = asyncio.Event()
        self._failures = 0
        self._error = ""
        self._retry_at = 0.0
        self._ready_since: float | None = None
        self._newest: Record | None = None
        self._newest_since = -math.inf
        self._snapshot_size = 0
        self._is_external = False
        self._token_digest = ""  # at the newest backup, or at this agent's first check
        self._has_new_token = False
        self._tested = 0
        self._tested_file = holdings.work_directory.with_name("tested")
        with suppress(OSError, ValueError):
            self._tested = int(self._tested_file.read_text())

    async def run(self) -> None:
        """Take and copy backups until cancelled. Returns if the engine has no datastore."""
        if self._datastore() is not None:
            self._announce()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._schedule())
                tasks.create_task(self._copy())
                tasks.create_task(self._keep_earlier())

    async def note_passed_test(self) -> None:
        """Remember and announce that a backup has passed `kairos backup test` now."""
        self._tested = int(time.time())
        self._announce()
        with suppress(OSError):
            await finish_in_thread(write_file, self._tested_file, str(self._tested).encode())

    def _announce(self) -> None:
        report = {
            "interval": self._settings.interval if self._is_scheduled else 0,
            "error": self._error[:400] if self._failures > TOLERATED_FAILURES else "",
            "copy_error": self._copier.error[:400],
            **({"tested": self._tested} if self._tested else {}),
            **({"fetching": True} if self._will_fetch_earlier() else {}),
            **({"external": True} if self._is_external else {}),
        }
        self._holdings.master_report = report
        self._holdings.announce()

    async def _schedule(self) -> None:
        while self._is_scheduled:
            await self._watch_token()
            async with self._lock:
                await self._history.watch()
            if self._is_due():
                try:
                    await self.create()
                except ExternalDatastoreError as error:
                    logger.info("no backups: %s", error)
                    self._is_scheduled = False
                    self._is_external = True
                    self._announce()
                except KairosError as error:
                    logger.warning("the backup failed: %s", error)
                    self._failures = self._failures + 1
                    self._error = str(error)
                    self._retry_at = time.monotonic() + min(RETRY * self._failures, LAST_RETRY)
                    self._announce()
            await self._pause()

    async def _pause(self) -> None:
        """Wait for the next check. It comes as soon as Kubernetes is ready, from when FIRST_DELAY counts."""
        if self._is_ready():
            await asyncio.sleep(LOOK)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(LOOK):
                await self._host.wait_until(self._is_ready)

    def _is_ready(self) -> bool:
        cluster = self._host.cluster
        return self._host.engine_state is EngineState.READY and cluster is not None and cluster.has_data

    async def _watch_token(self) -> None:
        """Notice a rotation of the token. An external database then refuses the token in all earlier backups."""
        datastore = self._datastore()
        if datastore is None or self._newest is None or not self._newest.snapshot.is_external:
            return
        with suppress(KairosError):  # a master that is not set up takes no backup either
            digest = await datastore.token_digest()
            self._token_digest = self._token_digest or digest
            self._has_new_token = digest != self._token_digest

    async def _copy(self) -> None:
        while True:
            self._created.clear()
            try:
                while await self._copier.step():
                    self._announce()
            except OperationError as error:
                logger.warning("%s", error)
            if not self._created.is_set():
                self._copied.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK):
                    await self._created.wait()

    async def _keep_earlier(self) -> None:
        while True:
            self._announce_fetching()
            if self._earlier.is_due:
                await self._earlier.take_over()
                self._announce_fetching()
            await self._earlier.take_back(self._history.listed, self._history.data_break)
            await asyncio.sleep(LOOK)

    def _announce_fetching(self) -> None:
        if self._will_fetch_earlier() != ("fetching" in self._holdings.master_report):
            self._announce()

    def _will_fetch_earlier(self) -> bool:
        """Return True if a removal should wait for this master. It begins only after its own first backup."""
        seen = self._holdings.announcements
        if self._earlier.is_pending:
            return True
        if not self._is_scheduled or self._failures:
            return False
        newest = seen.best()
        return newest is not None and not seen.is_master(newest.master) and newest.serial <= MAX_ADOPTED_SERIAL

    async def wait_for_copies(self, timeout: float) -> None:
        """Wait until all copies that are possible now exist, or until the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._copied.wait()

    async def create(
        self, *, final: bool = False, after: int | None = None, is_manual: bool = False, accepts: bool = False
    ) -> tuple[Record, str]:
        """Take a backup, and return its metadata and its decryption key. Raises KairosError.

        `final` stops the API server of a paused cluster first. With `after`, refuse if a higher serial exists.
        `accepts` ends a break; see `HistoryKeeper.add`.
        """
        async with self._lock:
            datastore = self._datastore()
            cluster = self._host.cluster
            if datastore is None:
                raise OperationError(
                    "the Kubernetes engine cannot back up this cluster's datastore. Use the datastore's own tools"
                )
            if cluster is None or self._host.me.peer not in cluster.masters:
                raise OperationError("this machine is not a master. See: kairos status")
            if not cluster.has_data:  # a backup of replaced data would count as the newest one
                raise OperationError("this master does not have the cluster's current data yet. See: kairos status")
            if final and not cluster.is_paused:  # nothing would start the API server again
                raise OperationError(
                    "cannot take the final backup: the pause of the API server has ended. See: kairos status"
                )
            if not final and self._host.engine_state is not EngineState.READY:
                raise OperationError("Kubernetes is not ready on the master. See: kairos status")
            if after is not None and after < self._last_serial():
                raise OperationError("another backup was taken in the meantime. See: kairos backup list")
            try:
                async with asyncio.timeout(LONGEST_BACKUP):
                    occasion = _Occasion(is_final=final, is_manual=is_manual, accepts=accepts)
                    record, key = await self._take(datastore, cluster, self._next_serial(after or 0), occasion)
            except TimeoutError:
                raise OperationError(f"the backup did not finish within {LONGEST_BACKUP / 60:.0f} minutes") from None
            finally:
                await asyncio.to_thread(delete_tree, self._holdings.work_directory, ignore_errors=True)
            self._failures = 0
            self._retry_at = 0.0
            self._announce()
            self._copied.clear()
            self._created.set()
            logger.info("backup %s taken: %s", record.id, format_size(record.blob.size))
            return record, key

    async def _take(
        self, datastore: Datastore, cluster: ClusterInfo, serial: int, occasion: _Occasion
    ) -> tuple[Record, str]:
        holdings = self._holdings
        work = self._holdings.work_directory
        now = int(time.time())
        files = work / "snapshot"
        packed = work / "backup.age"
        recipient = self._host.signing_key
        with disk_errors(f"use {work}"):
            await finish_in_thread(delete_tree, work, ignore_errors=True)
            await finish_in_thread(make_directory, files)
            if missing := holdings.catalogue.make_work_room(self._work_size()):
                raise OperationError(f"the disk of {work.parent} is almost full. Free more than {format_size(missing)}")
        request = pending_request(self._host)
        token_digest = await datastore.token_digest()
        position = await self._history.add(serial, accepts=occasion.accepts, is_final=occasion.is_final)
        snapshot = await (datastore.final_snapshot(files) if occasion.is_final else datastore.snapshot(files))
        targets = await holdings.definition.add_to(files)
        blob, key = await packing.pack(files, snapshot, now, recipient, packed, targets=targets)
        self._snapshot_size = sum(each.stat().st_size for each in files.iterdir())
        await asyncio.to_thread(delete_tree, files, ignore_errors=True)
        record = Record(
            blob=blob,
            scope=holdings.scope,
            generation=cluster.generation,
            serial=serial,
            time=now,
            interval=self._settings.interval,
            master=self._host.me.peer,
            snapshot=snapshot,
            recipient=recipient,
            targets=targets,
            omitted=describe_omitted(holdings.definition.omitted),
            is_manual=occasion.is_manual,
            listed_in=position.listed_in,
            data_break=position.data_break,
            ended_break=position.ended_break,
            sealed_key=seal_for(recipient, key.encode(), KEY_CONTEXT, os.urandom(32)),
        ).sign(self._host.identity)
        holdings.catalogue.make_room(record)
        await holdings.blobs.store.add(blob, packed)
        await holdings.catalogue.add(record)
        self._token_digest = token_digest
        self._has_new_token = False
        withdraw_request(self._host, request)
        return record, key

    def _work_size(self) -> int:
        """Estimate the bytes that a snapshot and its encrypted file need together, from the previous backup."""
        packed = next((each.blob.size for each in self._holdings.catalogue.records()), 0)
        return packed + max(packed, self._snapshot_size)

    def _datastore(self) -> Datastore | None:
        return self._host.engine.datastore() if self._host.engine else None

    def _last_serial(self) -> int:
        """Return the highest serial number among the backups of the current masters."""
        seen = self._holdings.announcements
        seen.update()
        records = (*seen.newest.values(), *self._holdings.catalogue.records())
        return max((record.serial for record in records if seen.is_master(record.master)), default=0)

    def _next_serial(self, after: int) -> int:
        """Return the next backup's serial number. It also exceeds a request's number, which prevents a replay."""
        last = self._last_serial()
        known = (*self._holdings.announcements.newest.values(), *(each.record for each in self._history.listed))
        adopted = (each for each in (after, *(record.serial for record in known)) if each <= MAX_ADOPTED_SERIAL)
        return max(int(time.time()), last + 1, max(adopted, default=0) + 1)

    def _is_due(self) -> bool:
        now = time.monotonic()
        seen = self._holdings.announcements
        seen.update()
        if seen.cluster is None or not self._is_ready():
            self._ready_since = None
            return False
        self._ready_since = now if self._ready_since is None else self._ready_since
        me = self._host.identity.peer_id
        newest = seen.best(of_current_masters=True)
        if newest and self._newest and newest.blob != self._newest.blob:
            self._newest_since = now
        self._newest = newest
        able = {me, *(peer for peer, entry in seen.of_masters.items() if entry.get("interval"))}
        # The master of the newest backup goes first, so the holders stay the same.
        turns = sorted(filter(seen.is_reachable, able), key=lambda peer: (not newest or peer != newest.master, peer))
        lag = TURN * turns.index(me)
        is_requested = pending_request(self._host) is not None
        if is_requested:  # no other master serves this one's request
            lag = 0.0
        if now < max(self._ready_since + FIRST_DELAY + lag, self._retry_at) or self._lock.locked():
            return False
        best = seen.best()  # the default of a restore must not be a backup that a former master has signed
        is_outranked = newest and best and best.rank > newest.rank and best.serial <= MAX_ADOPTED_SERIAL
        if newest is None or newest.generation != seen.cluster.generation or is_outranked or self._has_new_token:
            return True
        has_new_key = newest.master == me and newest.recipient != self._host.signing_key
        has_new_break = self._history.data_break not in (None, newest.data_break)  # the status reads it from a record
        if is_requested or has_new_key or has_new_break or self._has_lost_later_backup(newest):
            return True
        if newest.master == me and newest.targets != self._holdings.definition.targets():
            return True  # a restore of the newest backup must not undo an upgrade or applied settings
        is_lost = not any(map(seen.is_reachable, seen.holders(newest)))
        return is_lost or self._age(newest) >= self._settings.interval + lag

    def _has_lost_later_backup(self, newest: Record) -> bool:
        """Return True if this master has taken a backup after the newest one, and no longer has its file."""
        own = (each for each in self._holdings.catalogue.records() if each.master == self._host.me.peer)
        last = next(own, None)
        return last is not None and last.rank > newest.rank and not self._holdings.blobs.store.has(last.blob)

    def _age(self, newest: Record) -> float:
        """Return the seconds since the newest backup, for the schedule."""
        by_date = abs(time.time() - newest.time)
        # The monotonic clock misses a suspend, and a date that was wrong.
        has_leapt = by_date > self._settings.interval + LONGEST_BACKUP and not self._host.clock_offset
        has_rival = newest.master != self._host.me.peer and self._host.is_alive(newest.master)
        if has_leapt and not has_rival:
            return by_date
        # Masters whose clocks differ would otherwise find each other's backups old, and take turns without a pause.
        return min(by_date, time.monotonic() - self._newest_since)
