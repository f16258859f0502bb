"""Shares a holder's quota and disk between volumes, and fetches the files of the backups that are on their way."""

from __future__ import annotations

import asyncio
import math
import os
import secrets
import time
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from kairos_core import PeerId, ProtocolError
from kairos_sdk.blobs.store import Blob, disk_size, spare_space
from kairos_sdk.blobs.transfer import Blobs
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import make_directory
from kairos_volumes.backup.copies import too_large
from kairos_volumes.holding.expiry import Expiry
from kairos_volumes.holding.retention import Series
from kairos_volumes.holding.shelf import Shelf
from kairos_volumes.record import Record, parse_files
from kairos_volumes.settings import KEEP_UNFINISHED
from kairos_volumes.shared_parts import SharedParts

KEEP_FREE = 2_000_000_000
"""Bytes of disk that volumes leave to the backups of the datastore, in addition to the reserve for Kubernetes."""

RESERVE = 1 / 4
"""The room that a volume leaves to the others, as a share of its own. A single volume can use 80% of the quota."""

SMALL_BACKUP = 1 / 100
"""The share of the quota up to which a backup counts as small."""

MIN_DEFAULT_QUOTA = 50_000_000_000
"""Bytes of the default quota on a small disk, where only the free space limits the backups."""

SMALL_RESERVE = 1 / 16
"""`RESERVE` for a small backup. A large volume that hardly changes keeps its backups while others use its reserve."""

GIVEN_UP = 600.0
"""Seconds without a new file after which the files of a backup may be deleted, if another one needs the room."""

MAX_UPLOADS = 256
"""Unfinished backups of one machine. A node has at most one for each of its volumes."""

STREAM_TIME = 5.0
"""Seconds for which streams are reused. Each new one costs a handshake, and each open one 0.6 MB of buffers."""


def quota_of(parts: SharedParts) -> int:
    """Return the bytes that this machine may use for the backups that it holds. Raises OperationError."""
    if parts.settings.quota_mb is not None:
        return parts.settings.quota_mb * 1_000_000
    with disk_errors(f"use {parts.directory}"):
        return max(disk_size(parts.directory / "holder/files") // 2, MIN_DEFAULT_QUOTA)


def allowance(free: int, used: int, added: int, quota: int) -> int:
    """Return by how many bytes a volume may grow. Of the bytes that it has `used`, its running backup has `added`."""
    large = (free - used * RESERVE) / (1 + RESERVE)
    small = min(quota * SMALL_BACKUP - added, (free - used * SMALL_RESERVE) / (1 + SMALL_RESERVE))
    return int(max(0, large, small))


@dataclass(eq=False, slots=True, kw_only=True)
class Upload:
    """A backup on its way to this machine. `size` counts the bytes of those `files` that were new here."""

    sender: PeerId
    series: Series | None
    is_copy: bool = False
    files: dict[str, Blob] = field(default_factory=dict)
    expected: Collection[Blob] = ()
    """All files of the backup, once its list has arrived."""
    size: int = 0
    touched: float = field(default_factory=lambda: time.monotonic())  # noqa: PLW0108 - tests replace the clock
    refusal: str = ""
    """Why it has failed. Its files are then deleted, and later ones are refused."""


class Room:
    """A backup that does not fit fails alone, and its files are deleted at once. Methods raise OperationError."""

    def __init__(self, parts: SharedParts, blobs: Blobs, shelf: Shelf, expiry: Expiry) -> None:
        self._parts = parts
        self._blobs = blobs
        self._store = blobs.store
        self._shelf = shelf
        self._expiry = expiry
        self._uploads: dict[tuple[PeerId, str], Upload] = {}
        self._arriving: list[Blob] = []
        self._is_fetching = asyncio.Event()
        self._store.pins.append(lambda: {digest for each in self._uploads.values() for digest in each.files})

    @property
    def quota(self) -> int:
        """The bytes that all backups on this machine may use."""
        return self._store.quota

    async def reuse_streams(self) -> None:
        """Keep streams open while files arrive, until cancelled."""
        while await self._is_fetching.wait():
            self._is_fetching.clear()
            async with self._blobs.client.keep_open():
                await asyncio.sleep(STREAM_TIME)

    def upload(self, sender: PeerId, name: str, series: Series | None, *, is_copy: bool = False) -> Upload:
        """Return the running backup that a machine sends under a name, or start one."""
        if (sender, name) not in self._uploads:
            others = [each for each in self._uploads.values() if each.sender == sender]
            if len(others) >= MAX_UPLOADS:
                self._release(min(others, key=lambda each: each.touched))
            self._uploads[sender, name] = Upload(sender=sender, series=series, is_copy=is_copy)
        return self._uploads[sender, name]

    def end(self, sender: PeerId, name: str) -> None:
        """End a backup. Its unused files are deleted when another one needs the room, or after a week."""
        self._uploads.pop((sender, name), None)

    def forgive(self, sender: PeerId, name: str) -> None:
        """Allow a new attempt of a backup that has failed."""
        if (upload := self._uploads.get((sender, name))) and upload.refusal:
            self.end(sender, name)

    def settle(self, sender: PeerId, name: str, blobs: Iterable[Blob]) -> None:
        """Stop counting the files of a finished backup, under a name that several backups share."""
        if upload := self._uploads.get((sender, name)):
            for blob in blobs:
                if upload.files.pop(blob.digest, None):
                    upload.size = max(0, upload.size - blob.size)

    def refuse(self, upload: Upload, reason: str) -> None:
        """Make a backup fail, and delete its files."""
        files = upload.files.values()
        upload.files = {}
        upload.size = 0
        upload.refusal = reason
        self._shelf.discard(files)

    def sweep(self) -> None:
        """Delete the files that no backup has needed for a week."""
        for upload in list(self._uploads.values()):
            if time.monotonic() - upload.touched >= KEEP_UNFINISHED:
                self._release(upload)
        self._store.sweep(KEEP_UNFINISHED)

    async def available(self, upload: Upload, needed: int) -> int:
        """Return the bytes that a backup may add. If that is less than `needed`, first try to make room."""
        with disk_errors(f"use {self._store.directory}"):
            await self._store.count()
            if self._allowance(upload) < needed:
                await self._delete_leftovers(upload)
            if self._allowance(upload) < needed and not upload.is_copy:
                self._displace_larger(upload, needed)
            if self._allowance(upload) < needed and not upload.is_copy and upload.series:
                async with self._shelf.changing:
                    await self._expiry.make_room(
                        upload.series, lambda freed: self._allowance(upload, freed, freed) >= needed
                    )
            return self._allowance(upload)

    async def open(self, upload: Upload, record: Record, sources: Sequence[PeerId]) -> set[Blob]:
        """Fetch the list of a backup, and return all its files. Fail now if they would not fit. Raises KairosError."""
        await self.fetch(upload, record.files, sources)
        with disk_errors(f"read from {self._store.directory}"):
            files = await asyncio.to_thread(lambda: parse_files(self._store.path(record.files).read_bytes()))
        blobs = {record.files, *files.values()}
        upload.expected = blobs
        missing = set(await self.missing(blobs))
        upload.files |= {blob.digest: blob for blob in blobs - missing}  # making room must not delete them
        await self._require(upload, sum(blob.size for blob in missing))
        return blobs

    async def progress(self, sender: PeerId, name: str) -> tuple[int, int]:
        """Return how many bytes of a backup's new files have arrived, and the size of those that are known."""
        if (upload := self._uploads.get((sender, name))) is None:
            return 0, 0
        new = {blob for blob in (*upload.files.values(), *upload.expected) if blob.digest not in self._shelf.uses}
        missing = set(await self.missing(new))
        partial = sum(map(self._store.received, missing.intersection(upload.files.values())))
        return partial + sum(blob.size for blob in new - missing), sum(blob.size for blob in new)

    async def missing(self, blobs: Collection[Blob]) -> list[Blob]:
        """Return the files that are not here."""
        return await asyncio.to_thread(lambda: [blob for blob in blobs if not self._store.has(blob)])

    async def fetch(self, upload: Upload, blob: Blob, sources: Sequence[PeerId]) -> None:
        """Fetch a file of a backup, and verify it."""
        upload.touched = time.monotonic()
        size = 0 if self._store.has(blob) else blob.size
        await self._require(upload, max(0, size - self._store.received(blob)))
        if blob.digest not in upload.files:  # a file from an interrupted attempt counts too
            upload.size += size if blob.digest in self._shelf.uses else blob.size
        upload.files[blob.digest] = blob
        self._arriving.append(blob)
        try:
            await self._download(blob, sources, upload.sender)
        finally:
            self._arriving.remove(blob)
            upload.touched = time.monotonic()
        if upload.refusal:
            self._shelf.discard([blob])
            raise OperationError(upload.refusal)

    async def _require(self, upload: Upload, size: int) -> None:
        if size and not upload.refusal and (room := await self.available(upload, size)) < size:
            reason = too_large(upload.size + room)
            if self._spare() < self._store.quota - self._store.used:
                reason = f"the disk of {self._store.directory} is almost full. Free some space, or add a machine"
            self.refuse(upload, reason)
        if upload.refusal:
            raise OperationError(upload.refusal)

    def _allowance(self, upload: Upload, freed: int = 0, of_its_own: int = 0) -> int:
        """Return the bytes that a backup may add, after some bytes were freed."""
        unwritten = sum(each.size - self._store.received(each) for each in self._arriving if not self._store.has(each))
        free = min(self._store.quota - self._store.used, self._spare()) - unwritten
        return allowance(free + freed, max(0, self._used_by(upload) - of_its_own), upload.size, self._store.quota)

    def _used_by(self, upload: Upload) -> int:
        return upload.size + (self._shelf.size(upload.series) if upload.series else 0)

    def _spare(self) -> int:
        return spare_space(self._store.directory, self._parts.host.engine) - KEEP_FREE

    def _release(self, upload: Upload) -> None:
        self._uploads = {key: each for key, each in self._uploads.items() if each is not upload}

    async def _delete_leftovers(self, running: Upload) -> None:
        """Delete the files of backups that have failed, also those from before this agent's start."""
        for upload in list(self._uploads.values()):
            is_silent = time.monotonic() - upload.touched >= GIVEN_UP
            if upload is not running and (is_silent or not self._parts.host.is_online(upload.sender)):
                self._release(upload)
        names = await asyncio.to_thread(self._store.digests)
        leftovers = []
        for name in names:
            if name not in self._shelf.uses:
                with suppress(OSError, ProtocolError):
                    leftovers.append(Blob(name, (self._store.directory / name).stat().st_size))
        self._shelf.discard(leftovers)
        self._store.shortage(Blob("0" * 64, (1 << 40) - 1))  # only the store can delete partial files

    def _displace_larger(self, upload: Upload, needed: int) -> None:
        """Stop copies, and the backups of larger volumes, if that makes enough room."""
        size = self._used_by(upload) + needed
        rivals = [each for each in self._uploads.values() if each.size and (each.is_copy or self._used_by(each) > size)]
        if self._allowance(upload, sum(each.size for each in rivals)) >= needed:
            for rival in sorted(rivals, key=lambda each: (not each.is_copy, -self._used_by(each))):
                if self._allowance(upload) < needed:
                    self.refuse(rival, too_large(rival.size))

    async def _download(self, blob: Blob, sources: Sequence[PeerId], sender: PeerId) -> None:
        host = self._parts.host
        settings = self._parts.settings
        with disk_errors(f"write to {self._store.directory}"):
            await finish_in_thread(make_directory, self._store.directory)
            own = [each.store.path(blob) for each in self._parts.stores if each.store.has(blob)]
            if own and not self._store.has(blob):  # the only machine of a cluster holds its own backups
                os.link(own[0], link := self._parts.directory / f"holder/{secrets.token_hex(8)}")
                await self._store.add(blob, link)
        is_near = any(each.peer == sender and each.site == host.me.site for each in host.cluster_members())
        speed = (settings.speed_mb if is_near else settings.offsite_speed_mb) * 1_000_000
        self._is_fetching.set()
        await self._blobs.fetch(blob, sources, speed=speed or math.inf)
