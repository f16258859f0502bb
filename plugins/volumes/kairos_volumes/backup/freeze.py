"""Freezes the pods of a volume for the part of a restic run that reads the files."""

from __future__ import annotations

import asyncio
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from kairos_sdk.host.processes import child_process
from kairos_volumes.backup import freezer
from kairos_volumes.pods import touch_mapped_files, writers

MARKER = "frozen"
"""A file in the work directory that lists the frozen cgroups, in case the agent and the freezer are both killed."""


class Freeze(AsyncExitStack):
    """`live` says why the files may have changed while restic read them, and is empty if the freeze was complete."""

    def __init__(self, directory: Path, work: Path, limit: float) -> None:
        super().__init__()
        self.live, self.seconds = "its pods were not found on the node", 0.0
        self.is_active = False
        self._directory, self._work, self._limit = directory, work, limit
        self._pods: set[Path] = set()
        self._process: Process | None = None
        self._exited: asyncio.Task[int] | None = None
        self._began = 0.0

    async def follow(self, method: str, path: str) -> None:
        """Handle a request of restic. It lists the index before it reads any file, and saves the snapshot last."""
        if (method, path) == ("GET", "index/") and self._process is None:
            await self._begin()
        elif method == "POST" and path.startswith("snapshots/") and self._process is not None:
            await self._end()

    async def _begin(self) -> None:
        self._pods = await asyncio.to_thread(writers, self._directory)
        if not self._pods:
            return
        (self._work / MARKER).write_text("\n".join(map(str, self._pods)))
        self.callback(thaw_leftovers, self._work)
        command = (sys.executable, "-I", "-S", freezer.__file__, str(self._limit), *map(str, self._pods))
        self._process = process = await self.enter_async_context(
            child_process(*command, group=True, grace=2.0, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
        )
        assert process.stdout is not None
        await process.stdout.readline()
        self._began, self.is_active = time.monotonic(), True
        self._exited = asyncio.create_task(self._watch(process))
        self.callback(self._exited.cancel)
        await process.stdout.readline()
        await asyncio.to_thread(touch_mapped_files, self._pods, self._directory)

    async def _watch(self, process: Process) -> int:
        """Return the freezer's exit code. If it was killed, thaw the pods now, and not when restic is done."""
        code = await process.wait()
        self.seconds, self.is_active = min(time.monotonic() - self._began, self._limit), False
        thaw_leftovers(self._work)
        return code

    async def _end(self) -> None:
        assert self._exited is not None
        assert self._process is not None
        assert self._process.stdin is not None
        self._process.stdin.close()
        code = await self._exited
        if code == freezer.TIMED_OUT:
            self.live = f"reading the changed files takes longer than p2p.volumes.freeze_limit ({self._limit:g} s)"
        elif code:
            self.live = "its pods could not be frozen"
        else:
            is_complete = await asyncio.to_thread(writers, self._directory) <= self._pods
            self.live = "" if is_complete else "a pod has started during the backup"


def thaw_leftovers(work: Path) -> None:
    """Thaw the pods that a backup in this work directory has frozen."""
    with suppress(OSError):
        freezer.thaw_unless_locked((work / MARKER).read_text().splitlines())
        (work / MARKER).unlink()
