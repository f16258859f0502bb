"""The backups on a holder's disk. A file stays as long as the list of any of these backups names it.

files/SHA-256                      the files of restic, and the lists
records/AUTHOR.UID/NUMBER.json     {"record", "arrival": Unix time}, numbered in the order of arrival
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kairos_core import KairosError
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.files import write_file
from kairos_volumes.holding.retention import retained
from kairos_volumes.record import Record, parse_files

logger = logging.getLogger(__name__)


class Held(NamedTuple):
    """A backup on this machine, and the file with its record."""

    file: Path
    record: Record
    arrival: float


class Shelf:
    """Records stay on the disk, and only the number of backups that need each file is in memory. Call `load` first."""

    def __init__(self, directory: Path, store: BlobStore) -> None:
        self._directory, self._store = directory, store
        self.uses: Counter[str] = Counter()
        self._counted: set[str] = set()  # a record whose list was damaged is not in `uses`, and must not lower it

    def load(self) -> None:
        """Count the uses of each file. This blocks."""
        for each in (each for volume in self.volumes() for each in self.read(volume)):
            self._count(each.record, self._blobs(each.record))

    def volumes(self) -> list[Path]:
        """Return a directory for each volume of each author."""
        return sorted(self._directory.glob("*.*"))

    def read(self, volume: Path) -> list[Held]:
        """Return the backups of a volume in the order of arrival, without those whose record is damaged."""
        found = []
        for file in sorted(volume.glob("[0-9]*.json")):
            with suppress(OSError, ValueError, LookupError, TypeError, KairosError):
                content = json.loads(file.read_bytes())
                found.append(Held(file, Record.from_json(content["record"]), float(content["arrival"])))
        return found

    def knows(self, record: Record) -> bool:
        """Return True if a backup of the same volume, from the same machine, is here. This blocks."""
        return any(each.record.claim == record.claim for each in self.read(self._volume_of(record)))

    async def add(self, record: Record, blobs: Collection[Blob]) -> None:
        """Keep a backup whose files are all in the store. Adding it again changes nothing. Raises OperationError."""
        volume = self._volume_of(record)
        self._count(record, blobs)
        if any(each.record == record for each in await asyncio.to_thread(self.read, volume)):
            return
        number = max((int(file.stem) for file in volume.glob("[0-9]*.json")), default=0) + 1
        content = json.dumps({"record": record.to_json(), "arrival": time.time()}).encode()
        with disk_errors(f"write to {volume}"):
            await asyncio.to_thread(write_file, volume / f"{number:012}.json", content)
        await self.expire(volume)

    async def expire(self, volume: Path, forget_before: Callable[[str], float] = lambda claim: 0) -> None:
        """Delete the backups of a volume that have expired, or that the operator has asked to forget."""
        held = await asyncio.to_thread(self.read, volume)
        kept = retained([each.arrival for each in held], time.time())
        for position, (file, record, arrival) in enumerate(held):
            if position not in kept or arrival < forget_before(record.claim):
                blobs = await asyncio.to_thread(self._blobs, record) if record.digest in self._counted else set()
                self._counted.discard(record.digest)
                file.unlink()
                for blob in self._release(blobs):
                    self._store.remove(blob)
        with suppress(OSError):
            await asyncio.to_thread(volume.rmdir)  # if it is empty

    def _volume_of(self, record: Record) -> Path:
        return self._directory / f"{record.author}.{record.uid}"

    def _count(self, record: Record, blobs: Collection[Blob]) -> None:
        if blobs and record.digest not in self._counted:
            self._counted.add(record.digest)
            self.uses.update(blob.digest for blob in blobs)

    def _release(self, blobs: Collection[Blob]) -> Iterator[Blob]:
        for blob in blobs:
            self.uses[blob.digest] -= 1
            if self.uses[blob.digest] <= 0:
                del self.uses[blob.digest]
                yield blob

    def _blobs(self, record: Record) -> set[Blob]:
        try:
            content = self._store.path(record.files).read_bytes()
            if hashlib.sha256(content).hexdigest() != record.files.digest:
                raise OSError("its list of files does not match the hash")
            return {record.files, *parse_files(content).values()}
        except (OSError, KairosError) as error:
            logger.warning("the backup %s of the volume %s is damaged here: %s", record.id, record.claim, error)
            return set()
