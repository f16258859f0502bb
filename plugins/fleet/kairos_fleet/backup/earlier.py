"""Lets the master that takes the backups keep those of former masters too.

Only the master that has signed a record can name further holders in it, so a former master's backups would only lose
copies. This master fetches each one that its retention wants, and signs the record again as its own. Its `Copier` then
treats the backup like any other, and holders of every version accept it.

In the same way, a master whose disk has gone back in time gets its own later backups again.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from kairos_core import KairosError
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.record import MAX_HOLDERS, Break, Listed, Record

logger = logging.getLogger(__name__)

FIRST_RETRY = 60.0
"""Seconds until a backup that could not be fetched is tried again. The pause doubles with each failure."""

LAST_RETRY = 6 * 3600.0
"""Seconds at which that pause stops growing."""


class EarlierBackups:
    """Takes over the backups of former masters. It asks nobody while the masters and the holders stay the same."""

    def __init__(self, holdings: Holdings, listing: Callable[[], Awaitable[list[Listed]]]) -> None:
        self._holdings = holdings
        self._listing = listing
        self._checked: object = None
        self._pause = 0.0
        self._retry_at: float | None = None
        self._taken: set[str] = set()  # one that was deleted to make room must not return
        self._looked_at: object = None

    @property
    def is_pending(self) -> bool:
        """True if the masters or the holders have changed since this master last looked for such backups."""
        return self._own_newest() is not None and self._checked != self._situation()

    @property
    def is_due(self) -> bool:
        """True if `take_over` may have something to do."""
        return self.is_pending or (self._retry_at is not None and self._retry_at <= time.monotonic())

    async def take_over(self) -> None:
        """Fetch and sign the backups of former masters that this machine would keep, newest first."""
        seen = self._holdings.announcements
        situation = self._situation()
        has_failed = False
        for each in await self._listing():
            record = each.record
            if each.copies and not seen.is_master(record.master) and self._is_wanted(record):
                try:
                    await self._take(each)
                except KairosError as error:
                    logger.warning("cannot keep the backup %s of a former master: %s", record.id, error)
                    has_failed = True
        self._checked = situation
        self._pause = min(max(2 * self._pause, FIRST_RETRY), LAST_RETRY) if has_failed else 0.0
        self._retry_at = time.monotonic() + self._pause if has_failed else None

    async def take_back(self, listed: Sequence[Listed], data_break: Break | None) -> None:
        """Fetch the backups that this master has signed and lost, if it would keep them. Each list is tried once."""
        if (listed, data_break) == self._looked_at:
            return
        self._looked_at = listed, data_break
        holdings = self._holdings
        for each in listed:
            record = each.record
            is_lost = record.master == holdings.host.me.peer and not holdings.blobs.store.has(record.blob)
            if not (is_lost and each.copies) or record.blob.digest in self._taken:
                continue
            if (data_break and data_break.id == record.id) or holdings.catalogue.has_place_for(record):
                try:
                    await self._take(each)
                except KairosError as error:
                    logger.warning("cannot fetch the backup %s, which this master has lost: %s", record.id, error)

    def _own_newest(self) -> Record | None:
        """Return the cluster's newest backup if this master has taken it, and if there are former masters."""
        seen = self._holdings.announcements
        if seen.cluster is None or not self._holdings.masters.has_former(seen.cluster):
            return None
        newest = seen.best()
        if newest and newest.master == self._holdings.host.me.peer and newest.generation == seen.cluster.generation:
            return newest
        return None

    def _situation(self) -> object:
        seen = self._holdings.announcements
        return seen.cluster and seen.cluster.masters, set(filter(seen.is_reachable, seen.newest))

    def _is_wanted(self, record: Record) -> bool:
        # A former master's backup must never become the default of a restore.
        newest = self._own_newest()
        if newest is None or record.rank >= newest.rank or record.blob.digest in self._taken:
            return False
        return self._holdings.catalogue.has_place_for(record)

    async def _take(self, listed: Listed) -> None:
        holdings = self._holdings
        identity = holdings.host.identity
        others = tuple(peer for peer in listed.copies if peer != identity.peer_id)
        await holdings.blobs.fetch(listed.record.blob, others, is_temporary=False)
        await holdings.save(
            replace(listed.record, master=identity.peer_id, holders=others[:MAX_HOLDERS]).sign(identity)
        )
        self._taken.add(listed.record.blob.digest)
