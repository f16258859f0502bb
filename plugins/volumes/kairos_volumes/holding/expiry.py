"""Deletes a holder's backups: those that have expired, that the operator forgets, or that must make room.

expiry.json    {"forgotten": {CLAIM: the last order that was carried out}, "deleted": {CLAIM: [start of a digest, …]},
                "unused": {AUTHOR.UID: seconds}}
"""

from __future__ import annotations

import json
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from kairos_core.host.damaged_files import read_json
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import write_file
from kairos_sdk.retention import HOUR, WEEK
from kairos_volumes import orders
from kairos_volumes.holding.retention import (
    PROTECTED,
    Entry,
    Series,
    groups,
    in_order,
    is_forgotten,
    retained,
    young_manual,
)
from kairos_volumes.holding.shelf import Shelf
from kairos_volumes.shared_parts import SharedParts

logger = logging.getLogger(__name__)

RETIRE_AFTER = 5 * WEEK
"""Seconds of running time in which a series must be out of use, before only its protected backups are kept."""

MAX_DELETED = 300
"""Deleted backups of a claim that a holder remembers, so that it takes no copy of them."""

MAX_SURPLUS = 365
"""Backups of a series, beyond one for each period of `p2p.retention`, at which a holder takes no more copies."""

_SHORT = 16  # hexadecimal digits that name a deleted backup


class Expiry:
    """Hold `Shelf.changing` while calling a method that is async. They raise OperationError if the disk fails."""

    def __init__(self, parts: SharedParts, shelf: Shelf) -> None:
        self._host = parts.host
        self._retention = parts.retention
        self._shelf = shelf
        self._file = parts.directory / "holder/expiry.json"
        self._forgotten: dict[str, float] = {}
        self._deleted: dict[str, list[str]] = {}
        self._unused: dict[str, float] = {}
        self._unused_at: dict[str, float] = {}
        self._paid_until: dict[Series, dict[float, float]] = {}
        with suppress(OSError, ValueError, LookupError, TypeError, AttributeError):
            saved = read_json(self._file)
            self._forgotten = {claim: float(before) for claim, before in saved["forgotten"].items()}
            self._deleted = {claim: list(digests) for claim, digests in saved["deleted"].items()}
            self._unused = {name: float(seconds) for name, seconds in saved["unused"].items()}

    def forgotten(self, claim: str) -> float:
        """Return the last order to forget a claim's backups that this holder has carried out, or 0."""
        return self._forgotten.get(claim, 0)

    def has_deleted(self, claim: str, digest: str) -> bool:
        """Return True if a backup was deleted here before it had expired."""
        return digest[:_SHORT] in self._deleted.get(claim, ())

    def would_keep(self, claim: str, copies: Mapping[Series, Iterable[Entry]], forgotten: float) -> set[str]:
        """Return the digests of those copies that would stay. `forgotten` is the same method's result at their source.

        Taking only those keeps a backup from going back and forth between two holders.
        """
        before = self.forgotten(claim)
        histories = self._shelf.related(claim)
        offered = set()
        for series, entries in copies.items():
            history = histories.get(series, [])
            new = [each for each in entries if not self.has_deleted(claim, each.digest)]
            if before and before != forgotten:
                new = [each for each in new if not is_forgotten(each, before, time.time())]
            if len(history) < sum(self._retention.periods.values()) + MAX_SURPLUS:
                histories[series] = in_order([*history, *new])
                offered |= {each.digest for each in new}
        return offered & retained(histories, self._retention, self._retired(histories)).keys()

    def worth(self, claim: str) -> dict[str, float]:
        """Return the result of `retained` for a claim and those that were frozen with it."""
        histories = self._shelf.related(claim)
        return retained(histories, self._retention, self._retired(histories))

    async def expire(self, claim: str) -> None:
        """Delete the expired backups of a claim, and of those that were frozen with it."""
        kept = self.worth(claim)
        for series, history in self._shelf.related(claim).items():
            await self._remove((series, entry) for entry in history if entry.digest not in kept)

    async def forget(self, claim: str) -> None:
        """Carry out a new order to forget backups. Call this before adding one.

        Each order is carried out only once. So it never affects later backups, whatever the clocks say.
        """
        before = orders.read(self._host, "forget", claim)
        if isinstance(before, int | float) and before != self.forgotten(claim):
            backups = [(series, entry) for series, each in self._shelf.of_claim(claim).items() for entry in each]
            await self._delete(
                [(series, entry) for series, entry in backups if is_forgotten(entry, before, time.time())]
            )
            self._forgotten[claim] = before
            await self._save()

    def renew(self, series: Series) -> None:
        """Note that a series has got a new backup from its node."""
        self._unused.pop(_name(series), None)
        self._unused_at.pop(_name(series), None)
        paid = self._paid_until.get(series, {})
        paid |= {period: max(until, time.monotonic() - period) for period, until in paid.items()}

    async def observe(self, is_in_use: Mapping[Series, bool | None]) -> None:
        """Count the time for which each series has been out of use. None means that it is not known now."""
        now = time.monotonic()
        unused = {}
        for series, state in is_in_use.items():
            name = _name(series)
            seconds = self._unused.get(name, 0)
            if state is False:
                seconds += min(now - self._unused_at.get(name, now), 2 * HOUR)  # a longer gap was not observed
            if seconds and not state:
                unused[name] = min(seconds, RETIRE_AFTER)
        self._unused_at = {_name(series): now for series, state in is_in_use.items() if state is False}
        if unused != self._unused:
            self._unused = unused
            await self._save()

    async def make_room(self, series: Series, is_enough: Callable[[int], bool]) -> None:
        """Delete the least valuable backups of a series, but only if the bytes that this frees are enough.

        A compromised node could use this to erase its history. So it costs at most one hourly backup each hour, one
        daily backup each day and one weekly backup each week, as new backups do. Manual backups go last.
        """
        worth = self.worth(series.claim)
        now = time.monotonic()
        paid = dict(self._paid_until.get(series, {}))
        surplus = [entry for entry in self._shelf.history(series) if worth.get(entry.digest, 0) != PROTECTED]
        manual = set(young_manual(self._shelf.history(series)))
        chosen = []
        released: Counter[str] = Counter()
        freed = 0
        for entry in sorted(surplus, key=lambda each: (each in manual, worth.get(each.digest, 0))):
            period = worth.get(entry.digest, 0)
            until = paid.get(period, now - period)
            if until > now:
                continue
            paid[period] = until + period
            chosen.append(entry)
            for blob in await self._shelf.blobs(series, entry):
                released[blob.digest] += 1
                freed += blob.size * (released[blob.digest] == self._shelf.uses[blob.digest])
            if is_enough(freed):
                self._paid_until[series] = paid
                await self._give_up(series, chosen)
                return
        # The time counts from now on, so that a series that needs more room can get it later.
        periods = {worth.get(entry.digest, 0) for entry in surplus}
        self._paid_until[series] = {period: now - period for period in periods} | self._paid_until.get(series, {})

    async def _give_up(self, series: Series, entries: list[Entry]) -> None:
        logger.info("deleting %d old backups of the volume %s to make room for a new one", len(entries), series.claim)
        moments = groups(self._shelf.related(series.claim))
        backups = {(series, entry) for entry in entries}
        for entry in entries:
            if (group := moments.get((series.author, entry.group), {})).get(series) == entry:
                backups.update(group.items())
        await self._delete(list(backups))
        await self._save()

    def _retired(self, candidates: Iterable[Series]) -> set[Series]:
        return {series for series in candidates if self._unused.get(_name(series), 0) >= RETIRE_AFTER}

    async def _delete(self, backups: list[tuple[Series, Entry]]) -> None:
        for series, entry in backups:
            self._deleted[series.claim] = [*self._deleted.get(series.claim, ()), entry.digest[:_SHORT]][-MAX_DELETED:]
        await self._remove(backups)

    async def _remove(self, backups: Iterable[tuple[Series, Entry]]) -> None:
        with disk_errors(f"delete a backup in {self._file.parent}"):
            for series, entry in backups:
                await self._shelf.remove(series, entry)

    async def _save(self) -> None:
        content = json.dumps({"forgotten": self._forgotten, "deleted": self._deleted, "unused": self._unused})
        with disk_errors(f"write {self._file}"):
            await finish_in_thread(write_file, self._file, content.encode())


def _name(series: Series) -> str:
    return f"{series.author}.{series.uid}"
