"""A restic repository for one operation. Its list of files is in memory, and the files are on the holders."""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

from kairos_core import PeerId
from kairos_sdk.blobs.downloads import Downloads
from kairos_sdk.blobs.store import Blob, spare_space
from kairos_sdk.blobs.transfer import Blobs
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import make_directory, private
from kairos_sdk.host.heavy_work import HeavyWork
from kairos_sdk.host.memory_usage import available_memory
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.transfers.meter import TransferMeter
from kairos_volumes.record import Record, parse_files
from kairos_volumes.restic import sandbox
from kairos_volumes.restic.memory import RESTIC_MEMORY, go_settings
from kairos_volumes.restic.output import Touched, is_unknown_flag, summary_of, touched_paths
from kairos_volumes.restic.program import restic_program
from kairos_volumes.restic.rest_server import serving
from kairos_volumes.shared_parts import SharedParts

KEPT_PACKS = 8
"""Fetched files that stay on the disk, because restic may read another part of them. Each has about 16 MB."""

_TIMEOUT_FLAG = "--stuck-request-timeout"
"""By default, restic repeats a request after five minutes, and the agent may wait much longer for a holder.

restic 0.17.0 has only a feature flag for that. Source: restic's internal/backend/http_transport.go.
"""

_SCRATCH = ("spool", "tmp")


async def _nothing(*_: object) -> None:
    pass


class Repository:
    """Deleting a file only removes it from `files`. Holders keep it as long as an older backup needs it.

    `sources` are the machines that have the files. `on_saved` gets each new file, and `before` each request of restic.
    """

    def __init__(self, parts: SharedParts, work: Path, spool: Blobs, program: Path) -> None:
        self.files: dict[str, Blob] = {}
        self.spool = spool
        self.password = ""
        self.sources: Sequence[PeerId] = ()
        self.on_saved: Callable[[str, Blob], Awaitable[None]] = _nothing
        self.before: Callable[[str, str], Awaitable[None]] = _nothing
        self.max_outage = 0.0
        """Seconds to wait for sources that are unreachable."""
        self.heavy_work = HeavyWork("restic", RESTIC_MEMORY, parts.name_of(parts.me))
        """The operation that restic is a part of. The caller reserves its memory."""
        self._has_timeout_flag = True
        self._headers: dict[str, Callable[[], BinaryIO]] = {}
        self._downloads = Downloads(spool)
        self._meter = TransferMeter()
        self._parts = parts
        self._work = work
        self._program = program
        self._verified: dict[Blob, Path] = {}
        self._fetched: deque[Blob] = deque()

    async def load(self, record: Record) -> None:
        """Continue from a backup. Raises KairosError."""
        with await self._open(record.files) as file:
            self.files = await asyncio.to_thread(lambda: parse_files(file.read()))

    async def open(self, path: str) -> BinaryIO:
        """Open a verified file of the repository. Raises KairosError or OSError."""
        if path in self._headers:
            return await asyncio.to_thread(self._headers[path])
        return await self._open(self.files[path])

    async def index(self, packs: Collection[str], open_header: Callable[[str, Blob], BinaryIO]) -> None:
        """Add packs to restic's index, which needs only their headers. Raises KairosError or OSError."""
        self._headers = {path: partial(open_header, path, self.files[path]) for path in packs}
        try:
            await self.restic(self._work / "tmp", "repair", "index")
        finally:
            self._headers = {}

    def describe_progress(self) -> str:
        """Return how much of the repository has been read. A restore may need less than all of it."""
        if self.heavy_work.waiting:
            return self.heavy_work.waiting
        running = self._downloads.state()
        done = sum(blob.size for blob in self._verified) + running.done
        total = sum(blob.size for blob in self.files.values())
        return self._meter.describe(min(done, total), total, is_waiting=running.is_waiting)

    async def _open(self, blob: Blob) -> BinaryIO:
        with suppress(KeyError, FileNotFoundError):
            return self._verified[blob].open("rb")
        for each in tuple(self._parts.stores):  # this machine may be a holder
            if await each.store.is_intact(blob):
                self._verified[blob] = each.store.path(blob)
                return self._verified[blob].open("rb")
        fetch = partial(self.spool.fetch, blob, self.sources)
        self._verified[blob] = await self._downloads.complete(blob, fetch, seconds=self.max_outage, has_source=True)
        file = self._verified[blob].open("rb")
        self._fetched.append(blob)
        if len(self._fetched) > KEPT_PACKS:
            self.spool.store.remove(self._fetched.popleft())
        return file

    async def save(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a new file until the holders have it. It is not synced to the disk. Raises KairosError or OSError."""
        directory = self.spool.store.directory
        if spare_space(directory, self._parts.host.engine) < size:
            raise OperationError(f"the disk of {self._parts.directory} is almost full. Free some space")
        draft = self._work / "tmp" / path.replace("/", "-")
        digest = hashlib.sha256()
        with open(draft, "wb", opener=private) as file:  # noqa: ASYNC230 - only creates the file
            async for piece in pieces:
                await asyncio.to_thread(file.write, piece)
                if path == "config":  # restic names every other file by its hash, which the holders verify
                    digest.update(piece)
        blob = self.files[path] = Blob(digest.hexdigest() if path == "config" else path[-64:], size)
        self._verified[blob] = draft.replace(self.spool.store.path(blob))
        await self.on_saved(path, blob)

    async def restic(self, directory: Path, *arguments: str, nice: int = 0) -> Mapping[str, Any]:
        """Run restic with `directory` at /data, and return its summary. Raises KairosError or OSError.

        The summary has the key "unreadable" if a backup lacks some files.
        """
        log, code = await self._run(directory, *arguments, "--quiet", nice=nice)
        return await asyncio.to_thread(summary_of, log, arguments[0], code)

    async def compare(self, directory: Path, describe: Callable[[Iterator[Touched]], str]) -> str:
        """Describe the paths in a directory that a restore over it would touch. Raises KairosError or OSError.

        restic compares the content of each file with the backup's hashes, so it fetches no file data.
        """
        options = ("--target=/data", "--dry-run", "--delete", "--no-lock", "--verbose=2")
        log, code = await self._run(directory, "restore", "latest:/data", *options, nice=0)
        found = await asyncio.to_thread(describe, touched_paths(log))
        try:
            await asyncio.to_thread(summary_of, log, "restore", code)
        except OperationError as error:
            if not found and "readdirnames" not in str(error):  # a link or a file is in the place of a directory
                raise
        return found

    async def _run(self, directory: Path, *arguments: str, nice: int) -> tuple[Path, int]:
        """Return the file with restic's output, and its exit code."""
        if self._has_timeout_flag:
            log, code = await self._execute(directory, *arguments, f"{_TIMEOUT_FLAG}=8760h", nice=nice)
            if not (code and await asyncio.to_thread(is_unknown_flag, log, _TIMEOUT_FLAG)):
                return log, code
            self._has_timeout_flag = False
        return await self._execute(directory, *arguments, nice=nice)

    async def _execute(self, directory: Path, *arguments: str, nice: int) -> tuple[Path, int]:
        environment = {
            "RESTIC_REPOSITORY": "rest:http+unix:///state/socket:/",
            "RESTIC_PASSWORD": self.password,
            "RESTIC_CACHE_DIR": "/state/cache",
            "TMPDIR": "/state/tmp",
            "TZ": "UTC",
            **go_settings(available_memory()),
        }
        if not self._has_timeout_flag:
            environment["RESTIC_FEATURES"] = "backend-error-redesign=false"
        places = map(str, (self._program, self._work, directory))
        command = (sys.executable, "-I", "-S", sandbox.__file__, *places, *arguments)
        log = self._work / "tmp/output"
        with open(log, "wb", opener=private) as output:  # noqa: ASYNC230 - only creates the file
            pipes: dict[str, Any] = {"stdin": asyncio.subprocess.DEVNULL, "stdout": output, "stderr": output}
            async with (
                serving(self, self._work) as failure,
                self.heavy_work.process(*command, "--json", group=True, env=environment, **pipes) as process,
            ):
                with suppress(OSError):
                    os.setpriority(os.PRIO_PROCESS, process.pid, nice)
                exited = asyncio.ensure_future(process.wait())
                await asyncio.wait((exited, failure), return_when=asyncio.FIRST_COMPLETED)
                if failure.done():
                    raise failure.result()
        return log, exited.result()


@asynccontextmanager
async def open_repository(parts: SharedParts, work: Path, *, keeps_spool: bool = False) -> AsyncIterator[Repository]:
    """Provide an empty repository. Raises KairosError, also for an OSError.

    Only restic's cache stays in `work`. If it `keeps_spool`, so do the last files that were fetched, complete or not.
    """

    def clean_up() -> None:
        delete_tree(work / "tmp", ignore_errors=True)
        if not keeps_spool:
            delete_tree(work / "spool", ignore_errors=True)

    program = await restic_program(parts)
    spool = parts.open_store(work / "spool")
    spool.client = parts.client
    spool.store.is_durable = False
    try:
        with disk_errors(f"use {work}"):
            await asyncio.to_thread(clean_up)
            await finish_in_thread(make_directory, work)
            for name in _SCRATCH:  # without a sync, since each operation deletes them
                (work / name).mkdir(0o700, exist_ok=True)
            async with parts.client.keep_open():
                yield Repository(parts, work, spool, program)
    finally:
        parts.stores.remove(spool)
        await asyncio.to_thread(clean_up)
