"""Freezes the pods that write to some directories, for a limited time."""

from __future__ import annotations

import asyncio
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kairos_core.host.threads import uninterrupted
from kairos_sdk.host.processes import child_process
from kairos_volumes.backup import freezer
from kairos_volumes.pods import touch_mapped_files, writers
from kairos_volumes.volume import Volume

MARKER = "frozen"
"""A file in the work directory that lists the frozen cgroups, in case the agent and the freezer are both killed."""

_NOT_FROZEN = "its pods could not be frozen"


class Limit(NamedTuple):
    """The longest freeze in seconds, and the words for where that comes from."""

    seconds: float
    source: str


def freeze_limit(setting: float, volumes: Sequence[Volume]) -> Limit:
    """Return the setting, or less if the kubelet would restart a pod of these volumes."""
    probes = [Limit(each.freeze_ms / 1000, "its pod's liveness probe allows") for each in volumes if each.freeze_ms > 0]
    return min([Limit(setting, "p2p.volumes.freeze_limit"), *probes])


class Freeze:
    """One freeze. `turn` is shared by all freezes of a machine, because one of them would thaw the pods of another."""

    def __init__(self, directories: Sequence[Path], work: Path, limit: Limit, turn: asyncio.Lock) -> None:
        self.seconds = 0.0
        self.is_active = False
        self._directories = directories
        self._work = work
        self._limit = limit
        self._turn = turn
        self._pods: set[Path] = set()
        self._problem = "its pods were not found on the node"
        self._has_begun = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def begin(self) -> None:
        """Return once the pods are frozen, or that has failed. Later calls start no other freeze."""
        if self._task is None:
            self._task = asyncio.create_task(self._run())
        await self._has_begun.wait()

    async def check(self) -> str:
        """Return why the files may have changed since `begin`, or "" if the pods are still frozen."""
        with suppress(OSError):
            if self.is_active and all(freezer.is_frozen(str(pod)) for pod in self._pods):
                present = await asyncio.to_thread(writers, *self._directories)
                return "" if present <= self._pods else "a pod has started during the backup"
        if self._task is not None:
            await asyncio.wait([self._task], timeout=1)  # the freezer thaws first, and then exits with the reason
        return self._problem

    async def end(self) -> None:
        """Thaw the pods."""
        if self._task is not None:
            self._task.cancel()
            await uninterrupted(asyncio.wait([self._task]))

    async def _run(self) -> None:
        try:
            async with self._turn:
                self._pods = await asyncio.to_thread(writers, *self._directories)
                if self._pods:
                    await self._freeze()
        except OSError:
            self._problem = _NOT_FROZEN
        finally:
            self._has_begun.set()

    async def _freeze(self) -> None:
        self._problem = _NOT_FROZEN
        (self._work / MARKER).write_text("\n".join(map(str, self._pods)))
        command = (sys.executable, "-I", "-S", freezer.__file__, str(self._limit.seconds), *map(str, self._pods))
        try:
            async with child_process(
                *command, group=True, grace=2.0, stdin=PIPE, stdout=PIPE, stderr=DEVNULL
            ) as process:
                await self._follow(process)
        finally:
            thaw_leftovers(self._work)  # the freezer may have been killed

    async def _follow(self, process: Process) -> None:
        assert process.stdout is not None
        await process.stdout.readline()
        began = time.monotonic()
        try:
            if await process.stdout.readline():
                self.is_active = True
                await asyncio.to_thread(touch_mapped_files, self._pods, *self._directories)
                self._has_begun.set()
            if await process.wait() == freezer.TIMED_OUT:
                limit = self._limit
                self._problem = f"reading the changed files takes longer than {limit.source} ({limit.seconds:g} s)"
        finally:
            self.is_active = False
            self.seconds = min(time.monotonic() - began, self._limit.seconds)


def thaw_leftovers(work: Path) -> None:
    """Thaw the pods that a backup in this work directory has frozen."""
    with suppress(OSError):
        freezer.thaw((work / MARKER).read_text().splitlines())
        (work / MARKER).unlink()
