"""Stores files by their SHA-256, within a quota. A file gets its name after its content is verified."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from kairos_core import Drop, Engine, ProtocolError
from kairos_core.system.files import commit, committing
from kairos_sdk.blobs.eviction import kubelet_reserve
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import file_digest, list_directory, make_directory, private
from kairos_sdk.text import format_size

__all__ = ["Blob", "BlobStore"]

KEEP_UNPINNED = 86400.0
"""Seconds for which a file that is not pinned is kept, complete or not."""

IN_USE = 600.0
"""Seconds after its arrival in which a complete file is not deleted to make room: its user may not have read it yet."""

FREE_SHARE = 0.1
"""The share of the disk that stays free even if the kubelet needs less."""

MAX_FREE = 5_000_000_000
"""The most bytes that FREE_SHARE keeps free on a large disk."""

BRIDGE_FREE = 100_000_000
"""The most bytes that a bridge keeps free. It has no pods to protect, and deletes its files when it stops."""

_DIGEST = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class Blob:
    """Names a file by its SHA-256 (in hexadecimal) and its size. Raises ProtocolError for invalid values."""

    digest: str
    size: int

    def __post_init__(self) -> None:
        is_digest = isinstance(self.digest, str) and _DIGEST.fullmatch(self.digest)
        if not (is_digest and type(self.size) is int and 0 < self.size < 1 << 40):
            raise ProtocolError(Drop.MALFORMED, "the hash or size of a file is invalid")


def disk_size(directory: Path) -> int:
    """Return the bytes of the disk that has a directory, or that would have it. Raises OSError."""
    return shutil.disk_usage(_nearest_existing(directory)).total


def spare_space(directory: Path, engine: Engine | None = None) -> int:
    """Return the free bytes on a directory's disk, minus a reserve for Kubernetes. The result may be negative."""
    usage = shutil.disk_usage(_nearest_existing(directory))
    return usage.free - _reserve(engine, usage.total)


class BlobStore:
    """A directory of files named by their SHA-256, which may use `quota` bytes. `setting` raises the quota.

    Each function in `pins` returns the set of hashes to keep. Other files are deleted after a day without use, or
    after ten minutes if a new file needs the room. Change the directory only through this object, which keeps a total.
    """

    def __init__(
        self, directory: Path, quota: int, engine: Engine | None = None, *, setting: str = "it", is_bridge: bool = False
    ) -> None:
        self.directory = directory
        self.quota = quota
        self.engine = engine
        self.setting = setting
        self._is_bridge = is_bridge
        self.is_durable = True
        """Set it to False if the directory is deleted after a restart. Files are then not synced to the disk."""
        self.pins: list[Callable[[], Collection[str]]] = []
        self.arriving: dict[str, tuple[Blob, bool]] = {}
        """By hash, each file that has a reservation, and whether it is temporary."""
        self._hashes: dict[str, hashlib._Hash] = {}  # of the arriving files that were empty when they were reserved
        self._used: int | None = None
        self._counting = asyncio.Lock()
        self._disposable: list[Path] = []  # the least recently used file is the last
        self._next_search = 0.0
        self._reserves: dict[tuple[int, float], int] = {}

    @property
    def used(self) -> int:
        """The bytes of all files, complete or not. The first use reads the directory, unless `count` has run."""
        if self._used is None:
            self._used = self._total()
        return self._used

    async def count(self) -> None:
        """Read the directory in a thread, if `used` is not known yet."""
        async with self._counting:
            if self._used is None:
                self._used = await asyncio.to_thread(self._total)

    def path(self, blob: Blob) -> Path:
        """Return the path at which a file is stored once it is complete."""
        return self.directory / blob.digest

    def has(self, blob: Blob) -> bool:
        """Return True if the complete file is here. Does not read it."""
        return _size(self.path(blob)) == blob.size

    def received(self, blob: Blob) -> int:
        """Return how many bytes of a file have been downloaded. An interrupted transfer resumes there."""
        return _size(self._partial(blob))

    def is_arriving(self, blob: Blob) -> bool:
        """Return True while this node is fetching the file."""
        return blob.digest in self.arriving

    def is_growing(self, blob: Blob) -> bool:
        """Return True while this node is fetching the file, once it has some bytes."""
        return self.is_arriving(blob) and self.received(blob) > 0

    def open(self, blob: Blob) -> BinaryIO:
        """Open the complete file, or else the unverified part that has arrived. Raises OSError."""
        if not self.has(blob):
            with suppress(FileNotFoundError):  # it may become complete at any time
                return self._partial(blob).open("rb")
        return self.path(blob).open("rb")

    async def is_intact(self, blob: Blob) -> bool:
        """Read the complete file, and return True if it matches its hash. A damaged file is deleted."""
        with suppress(OSError):
            if not self.path(blob).exists():
                return False
            if await asyncio.to_thread(file_digest, self.path(blob)) == blob.digest:
                with suppress(OSError):
                    if self.path(blob).stat().st_nlink == 1:  # the time of a linked file is its owner's
                        os.utime(self.path(blob))
                return self.has(blob)
            self.remove(blob)
        return False

    def over_quota(self, blob: Blob) -> int:
        """Return by how many bytes a new file would exceed the quota. The result is negative if there is room."""
        return self.used + self._unwritten(blob) - self.quota

    def over_disk(self, blob: Blob) -> int:
        """Return by how many bytes a new file would exceed the disk space that Kubernetes does not need."""
        return self._unwritten(blob) - self._spare()

    def is_crowded(self, blob: Blob, *, is_temporary: bool = False) -> bool:
        """Return True if unused files should be deleted for a new file."""
        return self.over_disk(blob) > 0 or self.over_quota(blob) > 0

    def shortage(self, blob: Blob, *, is_temporary: bool = False) -> int:
        """Delete unused files to make room for a new file. Return the bytes still missing. Raises OperationError.

        A temporary file, such as one that an administrator waits for, may exceed the quota. It never fills the disk.
        """
        with disk_errors(f"use {self.directory}"):
            unused = self._least_recently_used()
            while self.is_crowded(blob, is_temporary=is_temporary) and (path := next(unused, None)):
                if path.stem != blob.digest:
                    self._delete(path)
            return max(0, self.over_disk(blob), 0 if is_temporary else self.over_quota(blob))

    def require_room(self, blob: Blob, *, is_temporary: bool = False) -> None:
        """Free disk space for a new file. Raises OperationError with advice if there is not enough."""
        if self.shortage(blob, is_temporary=is_temporary):
            self._require_disk(blob, self.over_disk(blob))
            size = format_size(blob.size)
            quota = format_size(self.quota)
            raise OperationError(f"there is no room for {size} within the quota of {quota}. Raise {self.setting}")

    @contextmanager
    def reserve(self, blob: Blob, *, is_temporary: bool = False) -> Iterator[None]:
        """Reserve room for a whole file, around `append` and `finish`. Raises OperationError if there is none."""
        self.require_room(blob, is_temporary=is_temporary)
        self.arriving[blob.digest] = blob, is_temporary
        if not self.received(blob):
            self._hashes[blob.digest] = hashlib.sha256()
        try:
            yield
        finally:
            del self.arriving[blob.digest]
            self._hashes.pop(blob.digest, None)

    async def append(self, blob: Blob, data: bytes) -> None:
        """Append bytes to a partially downloaded file. Raises OperationError."""
        digest = self._hashes.pop(blob.digest, None)  # after a failed write, `finish` must read the file

        def write() -> None:
            make_directory(self.directory)
            with open(self._partial(blob), "ab", opener=private) as file:
                file.write(data)
            if digest:
                digest.update(data)

        with disk_errors(f"write to {self.directory}"):
            # Other stores, and pods, may have used the space since it was reserved.
            self._require_disk(blob, len(data) - self._spare())
            self._account(len(data))
            await finish_in_thread(write)
        if digest:
            self._hashes[blob.digest] = digest

    async def finish(self, blob: Blob) -> bool:
        """Verify the partial file and store it, or delete it and return False. Raises OperationError."""
        partial = self._partial(blob)
        running = self._hashes.pop(blob.digest, None)
        with disk_errors(f"write to {self.directory}"):
            digest = running.hexdigest() if running else await asyncio.to_thread(file_digest, partial)
            if digest != blob.digest or _size(partial) != blob.size:
                self._delete(partial)
                return False
        await self.add(blob, partial)
        return True

    async def add(self, blob: Blob, file: Path) -> None:
        """Move a verified file from the same file system into the store, whatever the quota. Raises OperationError."""
        growth = (0 if file.parent == self.directory else blob.size) - _size(self.path(blob))

        def move() -> None:
            make_directory(self.directory)
            (commit if self.is_durable else os.replace)(file, self.path(blob))

        with disk_errors(f"write to {self.directory}"):
            await finish_in_thread(move)
        self._account(growth)

    async def link(self, blob: Blob, file: Path) -> bool:
        """Store a verified file as a hard link, also in place of a copy. Return False if that is not possible."""

        def replace() -> None:
            make_directory(self.directory)
            draft.unlink(missing_ok=True)
            with committing(draft, self.path(blob)):
                draft.hardlink_to(file.resolve())

        draft = self.directory / f"{blob.digest}.link"
        growth = blob.size - _size(self.path(blob))
        try:
            await finish_in_thread(replace)
        except OSError:  # as on another file system
            return False
        self._account(growth)
        return True

    def remove(self, blob: Blob) -> None:
        """Delete a file, if possible."""
        with suppress(OSError):
            self._delete(self.path(blob))

    def digests(self) -> set[str]:
        """Return the hashes of all complete files, for a pin that cannot tell which are needed. Raises OSError."""
        return set(filter(_DIGEST.fullmatch, self._names()))

    def has_partial_files(self) -> bool:
        """Return True if a transfer into this store is running, or was interrupted within the last day."""
        with suppress(OSError):
            return any(time.time() - each.stat().st_mtime < KEEP_UNPINNED for each in self.directory.glob("*.part"))
        return False

    def sweep(self, age: float | None = None) -> None:
        """Delete the files that have been unused for `age` seconds, by default a day.

        The part of a pinned file stays until room is needed.
        """
        age = KEEP_UNPINNED if age is None else age
        with suppress(OSError):
            names = self._names()
            for pinned in [pin() for pin in self.pins]:
                names = [name for name in names if name.removesuffix(".part") not in pinned]
            for path in self._unused(names, age, age):
                self._delete(path)
        if not self.arriving:
            self._used = None  # a new count corrects the total after failed writes

    def _partial(self, blob: Blob) -> Path:
        return self.directory / f"{blob.digest}.part"

    def _names(self) -> list[str]:
        return list_directory(self.directory) if self.directory.is_dir() else []

    def _total(self) -> int:
        with disk_errors(f"use {self.directory}"):
            return sum(_size(self.directory / name) for name in self._names())

    def _account(self, growth: int) -> None:
        if self._used is not None:
            self._used += growth

    def _delete(self, path: Path) -> None:
        size = _size(path)
        path.unlink(missing_ok=True)
        self._account(-size)

    def _unwritten(self, blob: Blob) -> int:
        arriving = {blob, *(each for each, _ in self.arriving.values())}
        return sum(max(0, each.size - self.received(each) - _size(self.path(each))) for each in arriving)

    def _spare(self) -> int:
        """Like `spare_space`, but reads the kubelet's configuration only once a minute."""
        usage = shutil.disk_usage(_nearest_existing(self.directory))
        if self._is_bridge:
            return usage.free - min(int(usage.total * FREE_SHARE), BRIDGE_FREE)
        key = usage.total, time.monotonic() // 60
        if key not in self._reserves:
            self._reserves = {key: _reserve(self.engine, usage.total)}
        return usage.free - self._reserves[key]

    def _require_disk(self, blob: Blob, missing: int) -> None:
        if missing > 0:
            raise OperationError(
                f"there is no room for {format_size(blob.size)} in {self.directory}: the disk is almost full. "
                f"Free {format_size(missing)}"
            )

    def _least_recently_used(self) -> Iterator[Path]:
        """Yield the files that may be deleted. After a search, the next one waits a second for each 1,000 files."""
        if time.monotonic() >= self._next_search:
            names = self._names()
            self._next_search = time.monotonic() + len(names) // 1000
            self._disposable = sorted(self._unused(names, IN_USE, 0), key=os.path.getmtime, reverse=True)
        while self._disposable:
            yield from self._unused([self._disposable.pop().name], IN_USE, 0)

    def _unused(self, names: list[str], complete_age: float, partial_age: float) -> Iterator[Path]:
        """Yield each of these files that is not needed, and has been unused for at least the given time."""
        for pinned in [pin() for pin in self.pins]:
            names = [name for name in names if name not in pinned]
        for path in (self.directory / name for name in names):
            age = partial_age if path.suffix else complete_age
            if path.stem not in self.arriving and path.exists() and abs(time.time() - path.stat().st_mtime) >= age:
                yield path


def _nearest_existing(directory: Path) -> Path:
    """Return a directory or its nearest parent that exists. Creating it would wait for the disk."""
    return next(each for each in (directory, *directory.parents) if each.exists())


def _reserve(engine: Engine | None, total: int) -> int:
    return max(min(int(total * FREE_SHARE), MAX_FREE), kubelet_reserve(engine, total))


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
