"""Measures a running backup: how much of it has arrived, and whether its line keeps up with the data."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path

from kairos_sdk.host.blocking import in_thread
from kairos_sdk.peers.messages import Message
from kairos_volumes.backup.copies import Copies
from kairos_volumes.restore.directories import OWN_NAMES

COUNT_TIME = 0.5
"""Seconds that the first answer waits for the total. A volume with many files gets it in a later one."""


def is_too_slow(seconds: float, span: float, interval: float) -> bool:
    """Return True if a line cannot keep up, given the `seconds` that it has needed for the changes of a `span`.

    After an outage or a first backup, the span is long. A line that is catching up then needs only a part of it.
    """
    return seconds > max(interval, span / 2)


class BackupProgress:
    """Answers commands. The total is an upper limit: the bytes of the files that have changed `since` a Unix time."""

    def __init__(self, copies: Copies, directory: Path, since: float) -> None:
        self._is_read = False
        self._copies = copies
        self._count = partial(_changed_bytes, directory, since)
        self._counting: asyncio.Task[int] | None = None

    async def read(self) -> Message:
        """Return the fields of `Delivery.progress`, or nothing while no holder is chosen."""
        if not self._copies.holders:
            return {}
        progress = await self._copies.delivery(self._copies.holders[0]).progress()
        return {**progress, "total": await self._total()}

    def close(self) -> None:
        """Stop estimating the total, because restic has read the volume."""
        self._is_read = True
        if self._counting:
            self._counting.cancel()

    async def _total(self) -> int:
        if self._counting is None and self._copies.is_sending and not self._is_read:
            self._counting = asyncio.create_task(in_thread(self._count))
            await asyncio.wait([self._counting], timeout=COUNT_TIME)
        if self._is_read:
            return self._copies.sent
        if self._counting and self._counting.done():
            return max(self._counting.result(), self._copies.sent)
        return 0


def _changed_bytes(directory: Path, since: float, stopped: threading.Event) -> int:
    total = 0
    waiting = [str(directory)]
    while waiting and not stopped.is_set():
        with suppress(OSError), os.scandir(waiting.pop()) as entries:
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    status = entry.stat(follow_symlinks=False)
                    total += status.st_size if status.st_ctime >= since else 0
                elif not entry.name.startswith(OWN_NAMES) and not os.path.ismount(entry.path):
                    waiting.append(entry.path)
    return total
