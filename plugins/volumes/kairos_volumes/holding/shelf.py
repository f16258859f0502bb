"""The backups on a holder's disk. A file stays as long as the list of any of these backups names it.

files/SHA-256                      the files of restic, and the lists
records/AUTHOR.UID/NUMBER.json     {"record", "arrival", "place", "source"}; see `Entry`. The last two may be absent
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import os
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from kairos_core import KairosError
from kairos_core.host.damaged_files import read_json
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import write_file
from kairos_volumes.holding.retention import Entry, Series, in_order, next_place
from kairos_volumes.record import Record, parse_files

logger = logging.getLogger(__name__)

_DAMAGED = (OSError, ValueError, LookupError, TypeError, KairosError)


@dataclass(slots=True)
class _Directory:
    """The backups of a series, the number of each one's record, and the bytes of their files."""

    entries: list[Entry] = field(default_factory=list)
    numbers: dict[str, int] = field(default_factory=dict)
    size: int = 0


class Shelf:
    """Records stay on the disk. In memory are an `Entry` for each, and the number of backups that need each file.

    Call `load` first, and hold `changing` from a decision until its `add` or `remove` has returned.
    """

    def __init__(self, directory: Path, store: BlobStore) -> None:
        self.uses: Counter[str] = Counter()
        self.changing = asyncio.Lock()
        self._directory = directory
        self._store = store
        self._claims: dict[str, dict[Series, _Directory]] = {}
        self._authors: dict[str, set[Series]] = {}
        self._unread: dict[str, list[Series]] = {}
        self._listed_at = 0
        self._lost: set[str] = set()
        self._counted: set[str] = set()  # a record whose list was damaged is not in `uses`, and must not lower it
        self._unreadable: set[Path] = set()  # the directories with a record or a list that could not be read
        self._doubtful: set[str] = set()  # the files that such a backup may need
        store.pins.append(lambda: self.uses)
        store.pins.append(lambda: self._doubtful)

    async def read_again(self) -> None:
        """Try the directories again in which something could not be read. Raises OperationError."""
        async with self.changing:
            paths = self._unreadable
            self._unreadable = set()
            for series in [each for known in self._authors.values() for each in known if self._path(each) in paths]:
                await self._load(series)
            if paths:
                self._listed_at = 0
        await self.load()
        async with self.changing:
            self._doubtful = self._doubtful - self.uses.keys() if self._unreadable else set()

    async def load(self, claim: str = "") -> None:
        """Read the directories that are new, or only those of one claim. This is cheap if there are none."""
        with disk_errors(f"read {self._directory}"), suppress(FileNotFoundError, NotADirectoryError):
            if self._directory.stat().st_mtime_ns != self._listed_at:
                async with self.changing:
                    await self._find_directories()
        for name in [claim] if claim else list(self._unread):
            if name in self._unread:
                async with self.changing:
                    for series in self._unread.get(name, ()):
                        await self._load(series)
                    self._unread.pop(name, None)

    def claims(self) -> list[str]:
        """Return the claims that have backups here."""
        return sorted(self._claims)

    def of_claim(self, claim: str) -> dict[Series, list[Entry]]:
        """Return the backups of a claim."""
        return {series: each.entries for series, each in self._claims.get(claim, {}).items()}

    def history(self, series: Series) -> list[Entry]:
        """Return the backups of a series, the oldest first."""
        return self._of(series).entries

    def size(self, series: Series) -> int:
        """Return the bytes of a series' files."""
        return self._of(series).size

    def series_of(self, author: str, uid: str) -> Series | None:
        """Return the series that a machine has made of the claim with a UID, if it is here."""
        return next((each for each in self._authors.get(author, ()) if each.uid == uid), None)

    def related(self, claim: str) -> dict[Series, list[Entry]]:
        """Return the backups of a claim, and of all claims that were ever frozen together with one of those."""
        found = self.of_claim(claim)
        waiting = list(found)
        while waiting:
            series = waiting.pop()
            if groups := {entry.group for entry in found[series] if entry.group}:
                for other in self._authors[series.author]:
                    if other not in found and any(entry.group in groups for entry in self.history(other)):
                        found |= self.of_claim(other.claim)
                        waiting += self.of_claim(other.claim)
        return found

    async def signed(self, backups: Iterable[tuple[Series, Entry]]) -> list[Any]:
        """Return the signed record of each backup as JSON, without verifying it again; None if it is unreadable."""
        files = [self._file(*each) for each in backups]
        return await asyncio.to_thread(lambda: list(map(_signed_in, files)))

    async def record(self, series: Series, entry: Entry) -> Record | None:
        """Return the record of a backup, or None if it is damaged."""
        with suppress(KairosError):
            return Record.from_json((await self.signed([(series, entry)]))[0])
        return None

    async def blobs(self, series: Series, entry: Entry) -> set[Blob]:
        """Return the files of a backup, or none if its record or its list is damaged."""
        record = await self.record(series, entry)
        return await asyncio.to_thread(self._blobs, record) if record else set()

    async def add(self, record: Record, entry: Entry, blobs: Collection[Blob]) -> None:
        """Keep a backup whose files are all in the store, or replace its entry. Raises OperationError."""
        series = Series.of(record)
        path = self._path(series)
        content = {"record": record.to_json(), "arrival": entry.arrival, "place": entry.place, "source": entry.source}
        with disk_errors(f"write to {path}"):
            number = self._of(series).numbers.get(entry.digest)
            if number is None:
                number = max(_numbers(path), default=0) + 1
            await finish_in_thread(write_file, path / f"{number:012}.json", json.dumps(content).encode())
        self._remember(series, entry, number, blobs)
        self._lost -= {blob.digest for blob in blobs}

    async def remove(self, series: Series, entry: Entry) -> None:
        """Delete a backup, and the files that only it needs. Raises OSError."""
        blobs = await self.blobs(series, entry) if entry.digest in self._counted else set()
        self._file(series, entry).unlink(missing_ok=True)
        self._counted.discard(entry.digest)
        directory = self._of(series)
        directory.entries = [each for each in directory.entries if each.digest != entry.digest]
        del directory.numbers[entry.digest]
        unused = list(self._release(blobs))
        directory.size = max(0, directory.size - sum(blob.size for blob in unused))
        self.discard(unused)
        if not directory.entries:
            self._forget(series)

    def discard(self, blobs: Iterable[Blob]) -> None:
        """Delete those of these files that no backup needs, finished or not."""
        pinned = [pin() for pin in self._store.pins]
        for blob in blobs:
            if not any(blob.digest in each for each in pinned):
                self._store.remove(blob)

    async def find_damage(self, is_due: Callable[[str], bool]) -> bool:
        """Mark the backups that have lost a file, and return True if there are new ones.

        This reads all backups if a file is newly missing, and otherwise only those whose digest `is_due`.
        """
        names = await asyncio.to_thread(lambda: {path.name for path in self._store.directory.glob("*")})
        lost = self.uses.keys() - names
        has_lost_more = not lost <= self._lost
        self._lost = lost
        has_found = False
        for claim in self.claims():
            async with self.changing:
                for series, history in self.of_claim(claim).items():
                    for entry in history:
                        if not entry.is_damaged and (has_lost_more or is_due(entry.digest)):
                            has_found |= await self._mark_if_damaged(series, entry)
        return has_found

    async def _mark_if_damaged(self, series: Series, entry: Entry) -> bool:
        is_damaged = not await asyncio.to_thread(self._has_all, await self.blobs(series, entry))
        if is_damaged:
            self._remember(series, replace(entry, is_damaged=True), self._number(series, entry), ())
        return is_damaged

    def _of(self, series: Series) -> _Directory:
        return self._claims.get(series.claim, {}).get(series) or _Directory()

    def _path(self, series: Series) -> Path:
        return self._directory / f"{series.author}.{series.uid}"

    def _number(self, series: Series, entry: Entry) -> int:
        return self._of(series).numbers.get(entry.digest, -1)

    def _file(self, series: Series, entry: Entry) -> Path:
        return self._path(series) / f"{self._number(series, entry):012}.json"

    async def _find_directories(self) -> None:
        listed_at = self._directory.stat().st_mtime_ns
        known = [*self._authors.values(), *self._unread.values()]
        names = {f"{series.author}.{series.uid}" for each in known for series in each}

        def find() -> list[Series | None]:
            return [
                self._series_in(self._directory / name) for name in os.listdir(self._directory) if name not in names
            ]

        for series in filter(None, await asyncio.to_thread(find)):
            self._unread.setdefault(series.claim, []).append(series)
        self._listed_at = listed_at

    def _series_in(self, directory: Path) -> Series | None:
        with self._reading(directory):
            for number in _numbers(directory):
                with self._reading(directory):
                    content = read_json(directory / f"{number:012}.json")
                    series = Series.of(Record.from_json(content["record"]))
                    if directory.name == f"{series.author}.{series.uid}":
                        return series
        return None

    async def _load(self, series: Series) -> None:
        path = self._path(series)
        with self._reading(path):
            for number in await asyncio.to_thread(_numbers, path):
                with self._reading(path):
                    entry, blobs = await asyncio.to_thread(self._read, series, number)
                    self._remember(series, entry, number, blobs)

    @contextmanager
    def _reading(self, directory: Path) -> Iterator[None]:
        """Skip what is missing or damaged. Note any other error, which may pass."""
        try:
            yield
        except _DAMAGED as error:
            self._note_failure(directory, error)

    def _note_failure(self, directory: Path, error: Exception) -> None:
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError | NotADirectoryError):
            logger.warning("cannot read a backup of a volume, so all files that it may need are kept: %s", error)
            if not self._unreadable and not self._doubtful:
                with suppress(OSError):
                    self._doubtful = self._store.digests()
            self._unreadable.add(directory)

    def _read(self, series: Series, number: int) -> tuple[Entry, set[Blob]]:
        content = read_json(self._path(series) / f"{number:012}.json")
        record = Record.from_json(content["record"])
        if Series.of(record) != series:
            raise ValueError
        history = self.history(series)
        known = (each.place for each in history if each.digest == record.digest)  # if it is read a second time
        place = int(content.get("place", next(known, next_place(history, record.time))))
        entry = Entry.of(record, float(content["arrival"]), place, str(content.get("source", "")))
        blobs = self._blobs(record)
        return replace(entry, is_damaged=not self._has_all(blobs)), blobs

    def _remember(self, series: Series, entry: Entry, number: int, blobs: Collection[Blob]) -> None:
        directory = self._claims.setdefault(series.claim, {}).setdefault(series, _Directory())
        self._authors.setdefault(series.author, set()).add(series)
        directory.entries = in_order([*(each for each in directory.entries if each.digest != entry.digest), entry])
        directory.numbers[entry.digest] = number
        if blobs and entry.digest not in self._counted:
            self._counted.add(entry.digest)
            directory.size += sum(blob.size for blob in blobs if blob.digest not in self.uses)
            self.uses.update(blob.digest for blob in blobs)

    def _forget(self, series: Series) -> None:
        self._authors[series.author].remove(series)
        del self._claims[series.claim][series]
        if not self._claims[series.claim]:
            del self._claims[series.claim]
        with suppress(OSError):
            self._path(series).rmdir()  # unless it has damaged records

    def _release(self, blobs: Collection[Blob]) -> Iterator[Blob]:
        for blob in blobs:
            self.uses[blob.digest] -= 1
            if self.uses[blob.digest] <= 0:
                del self.uses[blob.digest]
                yield blob

    def _has_all(self, blobs: Collection[Blob]) -> bool:
        return bool(blobs) and all(map(self._store.has, blobs))

    def _blobs(self, record: Record) -> set[Blob]:
        try:
            content = self._store.path(record.files).read_bytes()
            if hashlib.sha256(content).hexdigest() != record.files.digest:
                raise ValueError("its list of files does not match the hash")
            return {record.files, *parse_files(content).values()}
        except (OSError, ValueError, KairosError) as error:
            logger.warning("the backup %s of the volume %s is damaged here: %s", record.id, record.claim, error)
            self._note_failure(self._path(Series.of(record)), error)
            return set()


def _numbers(directory: Path) -> list[int]:
    with suppress(FileNotFoundError, NotADirectoryError):
        stems = (name.removesuffix(".json") for name in os.listdir(directory))
        return sorted(int(stem) for stem in stems if stem.isdecimal())
    return []


def _signed_in(file: Path) -> Any:
    with suppress(*_DAMAGED):
        return dict(json.loads(file.read_bytes())["record"])
    return None
