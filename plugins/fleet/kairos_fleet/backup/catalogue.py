"""The backup metadata on this machine's disk. It determines which backup files this machine keeps.

Each machine applies the retention rules itself, to records that a current master has signed. No message deletes a
backup, so a worker cannot make one expire.
"""

from __future__ import annotations

import asyncio
import fnmatch
import json
import logging
import os
import time
from contextlib import suppress
from pathlib import Path

from kairos_core import ProtocolError
from kairos_core.host.damaged_files import is_json, set_aside
from kairos_fleet.backup.policy import retained
from kairos_fleet.backup.record import Record
from kairos_fleet.files import write_file
from kairos_fleet.storage import BlobStore
from kairos_sdk.blobs.store import spare_space
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.retention import RetentionSettings

logger = logging.getLogger(__name__)


class Catalogue:
    """A directory with one metadata file per backup. It includes newer backups that only other machines store."""

    def __init__(self, directory: Path, store: BlobStore, retention: RetentionSettings) -> None:
        self._directory = directory
        self._store = store
        self._retention = retention
        self._records: dict[str, Record] = {}
        self._lock = asyncio.Lock()
        self._unread: set[str] = set()  # the hashes of the files that may be backups with unreadable metadata
        self._load()
        store.pins.append(lambda: self._records.keys() | self._unread)
        store.backups = self._records.keys()

    def __bool__(self) -> bool:
        return bool(self._records)

    def records(self) -> list[Record]:
        """Return the metadata of all known backups, newest first."""
        return sorted(self._records.values(), key=lambda record: record.rank, reverse=True)

    def held(self) -> list[Record]:
        """Return the metadata of the backups that this machine stores, newest first."""
        return [record for record in self.records() if self._store.has(record.blob)]

    async def add(self, record: Record) -> None:
        """Save or update a backup's metadata, then delete the backups that have expired. Raises OperationError."""
        async with self._lock:
            if self._records.get(record.blob.digest) == record:
                return
            with disk_errors(f"write to {self._directory}"):
                await finish_in_thread(write_file, self._file(record), json.dumps(record.to_json()).encode())
            self._records[record.blob.digest] = record
            for expired in set(self._records.values()).difference(self._retained()):
                self._remove(expired)

    def has_place_for(self, record: Record) -> bool:
        """Return True if a copy of this backup would not expire at once, and would make no stored one expire."""
        known = (self._records | {record.blob.digest: record}).values()
        stored = {record.blob, *(each.blob for each in self.held())}
        kept = retained(known, lambda each: each.blob in stored, self._retention, time.time())
        return stored <= {each.blob for each in kept}

    def make_room(self, record: Record) -> None:
        """Delete older backups to free disk space for a new one. The newest local backup stays. Raises OperationError.

        So does the last one before a break. Nothing is deleted unless the new backup then fits.
        """
        self._free(self._store.shortage(record.blob), [each for each in self.held()[1:] if each.rank < record.rank])
        self._store.require_room(record.blob)

    def make_work_room(self, size: int) -> int:
        """Delete older backups as `make_room` does, so that working files fit on the disk. Return the missing bytes."""
        return self._free(size - spare_space(self._store.directory, self._store.engine), self.held()[1:])

    def _load(self) -> None:
        names = []
        try:
            names = os.listdir(self._directory)  # `glob` would hide an error
        except FileNotFoundError, NotADirectoryError:
            pass
        except OSError as error:
            logger.warning("cannot read the backup metadata in %s: %s", self._directory, error.strerror)
            with suppress(OSError):
                self._unread = self._store.digests()
        for file in (self._directory / name for name in fnmatch.filter(names, "[0-9a-f]*.json")):
            try:
                if not is_json(content := file.read_bytes()):  # it stays in place, to keep its backup from deletion
                    set_aside(file, "Its backup is kept")
                record = Record.from_json(json.loads(content))
                self._records[record.blob.digest] = record
            except OSError, ValueError, ProtocolError:
                logger.warning("ignoring the damaged backup metadata file %s. Delete it to free its backup", file)
                self._unread.add(file.stem)

    def _free(self, needed: int, spare: list[Record]) -> int:
        missing = needed
        victims = []
        data_break = next((each.data_break for each in self.records()), None)
        spare = [each for each in spare if data_break is None or each.id != data_break.id]
        for each in reversed(self._retained()):
            if missing > 0 and each in spare:
                victims.append(each)
                missing -= each.blob.size
        for each in victims if missing <= 0 else ():
            self._remove(each)
        return needed if missing > 0 else 0

    def _retained(self) -> list[Record]:
        return retained(self.records(), lambda record: self._store.has(record.blob), self._retention, time.time())

    def _remove(self, record: Record) -> None:
        del self._records[record.blob.digest]
        with suppress(OSError):
            self._file(record).unlink()
        self._store.remove(record.blob)

    def _file(self, record: Record) -> Path:
        return self._directory / f"{record.blob.digest}.json"
