"""Stores files by their SHA-256, with a budget for each kind. A file gets its name after its content is verified."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_core import Drop, Engine, ProtocolError
from kairos_fleet.blobs.eviction import kubelet_reserve
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.files import commit, file_digest, make_directory, private
from kairos_fleet.text import format_size

KEEP_UNPINNED = 86400.0
"""Seconds for which a file that no part has pinned, or a partial file, is kept."""

IN_USE = 600.0
"""Seconds after its arrival in which a complete file is not deleted to make room: its user may not have read it yet."""

FREE_SHARE, MAX_FREE = 0.1, 5_000_000_000
"""The share of the disk that stays free even if the kubelet needs less, and its limit in bytes."""

BACKUPS, TEMPORARY = "backups", "temporary"
"""Kinds of files. Temporary ones are all that no other budget counts: upgrade files, settings and downloads."""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class Budget:
    """The bytes that one kind of files may use. `setting` raises the limit, and `files` returns their hashes."""

    limit: int
    setting: str
    files: Callable[[], Collection[str]] = tuple


def spare_space(directory: Path, engine: Engine | None = None) -> int:
    """Return the free bytes on a directory's disk, minus a reserve for Kubernetes. The result may be negative."""
    make_directory(directory)
    usage = shutil.disk_usage(directory)
    return usage.free - max(min(int(usage.total * FREE_SHARE), MAX_FREE), kubelet_reserve(engine, usage.total))


class BlobStore:
    """A directory of files named by their SHA-256. Each function in `pins` returns hashes of files to keep.

    A new kind of files adds an entry to `budgets`. Backups and temporary files each have a budget of `quota` bytes.
    """

    def __init__(self, directory: Path, quota: int, engine: Engine | None = None) -> None:
        self.directory, self.quota, self.engine = directory, quota, engine
        self.budgets = dict.fromkeys((BACKUPS, TEMPORARY), Budget(limit=quota, setting="p2p.fleet.quota_mb"))
        self.pins: list[Callable[[], Collection[str]]] = []
        self._arriving: dict[str, tuple[int, str]] = {}  # size and kind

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
        return blob.digest in self._arriving

    async def is_intact(self, blob: Blob) -> bool:
        """Read the complete file, and return True if it matches its hash. A damaged file is deleted."""
        with suppress(OSError):
            if await asyncio.to_thread(file_digest, self.path(blob)) == blob.digest:
                with suppress(OSError):
                    os.utime(self.path(blob))
                return self.has(blob)
            self.path(blob).unlink()
        return False

    def shortage(self, blob: Blob, *, is_temporary: bool = False, kind: str = BACKUPS) -> int:
        """Delete unused files to make room for a new file. Return the bytes still missing. Raises FleetError.

        A temporary file, which an administrator has asked for, may exceed its budget. It never fills the disk.
        """
        with disk_errors(f"use {self.directory}"):
            unused = sorted(self._unused(IN_USE, 0), reverse=True)
            while unused and self._is_crowded(blob, TEMPORARY if is_temporary else kind):
                path = unused.pop()[1]
                if path.stem != blob.digest:
                    path.unlink(missing_ok=True)
            over = self._excess(blob, kind)
        return max(0, over[1] if is_temporary else max(over))

    def require_room(self, blob: Blob, *, is_temporary: bool = False, kind: str = BACKUPS) -> None:
        """Free disk space for a new file. Raises FleetError with advice if there is not enough."""
        if not self.shortage(blob, is_temporary=is_temporary, kind=kind):
            return
        size, missing, budget = format_size(blob.size), self._excess(blob, kind)[1], self.budgets[kind]
        if missing > 0:
            raise FleetError(
                f"there is no room for {size} in {self.directory}: the disk is almost full. Free {format_size(missing)}"
            )
        raise FleetError(
            f"there is no room for {size} within the quota of {format_size(budget.limit)}. Raise {budget.setting}"
        )

    @contextmanager
    def reserve(self, blob: Blob, *, is_temporary: bool = False, kind: str = BACKUPS) -> Iterator[None]:
        """Reserve disk space for a whole file while it is downloaded. Raises FleetError if there is no room."""
        self.require_room(blob, is_temporary=is_temporary, kind=kind)
        self._arriving[blob.digest] = blob.size, TEMPORARY if is_temporary else kind
        try:
            yield
        finally:
            del self._arriving[blob.digest]

    async def append(self, blob: Blob, data: bytes) -> None:
        """Append bytes to a partially downloaded file. Raises FleetError."""

        def write() -> None:
            with open(self._partial(blob), "ab", opener=private) as file:
                file.write(data)

        with disk_errors(f"write to {self.directory}"):
            await asyncio.to_thread(write)

    async def finish(self, blob: Blob) -> bool:
        """Verify the partial file and store it. If it does not match, delete it and return False. Raises FleetError."""
        partial = self._partial(blob)
        with disk_errors(f"write to {self.directory}"):
            if await asyncio.to_thread(file_digest, partial) != blob.digest:
                partial.unlink()
                return False
        await self.add(blob, partial)
        return True

    async def add(self, blob: Blob, file: Path) -> None:
        """Move a verified file into the store. The file must be on the store's file system. Raises FleetError."""
        with disk_errors(f"write to {self.directory}"):
            make_directory(self.directory)
            await asyncio.to_thread(commit, file, self.path(blob))

    def remove(self, blob: Blob) -> None:
        """Delete a file, if possible."""
        with suppress(OSError):
            self.path(blob).unlink()

    def sweep(self) -> None:
        """Delete the files that have been unused for a day."""
        with suppress(OSError):
            for _, path in list(self._unused(KEEP_UNPINNED, KEEP_UNPINNED)):
                path.unlink()

    def _partial(self, blob: Blob) -> Path:
        return self.directory / f"{blob.digest}.part"

    def _is_crowded(self, blob: Blob, kind: str) -> bool:
        """Return True if deleting unused files, which are all temporary ones, helps to make room for a new file."""
        over_budget, over_disk = self._excess(blob, kind)
        return over_disk > 0 or (kind == TEMPORARY and over_budget > 0)

    def _excess(self, blob: Blob, kind: str) -> tuple[int, int]:
        """Return by how many bytes a new file would exceed its budget, and by how many the usable disk space."""
        spare, arriving = spare_space(self.directory, self.engine), {**self._arriving, blob.digest: (blob.size, kind)}
        sizes = {path.stem: _size(path) for path in self.directory.iterdir()}
        unwritten = sum(max(0, size - sizes.get(digest, 0)) for digest, (size, _) in arriving.items())
        kinds = {digest: name for name, budget in self.budgets.items() for digest in budget.files()}
        files = {digest: (size, kinds.get(digest, TEMPORARY)) for digest, size in sizes.items()} | arriving
        return sum(size for size, name in files.values() if name == kind) - self.budgets[kind].limit, unwritten - spare

    def _unused(self, complete_age: float, partial_age: float) -> Iterator[tuple[float, Path]]:
        """Yield the last-use time and path of each unneeded file that has been unused for at least the given time."""
        pinned = {digest for pin in self.pins for digest in pin()}
        for path in self.directory.iterdir() if self.directory.is_dir() else ():
            if path.name not in pinned and path.stem not in self._arriving:
                used = path.stat().st_mtime
                if abs(time.time() - used) >= (partial_age if path.suffix else complete_age):
                    yield used, path


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
