"""Simulated file descriptors: their table, pipes, and `select`."""

from __future__ import annotations

import errno
import io
import itertools
import os
import select
import selectors
from collections.abc import Callable, Sequence
from typing import Any

from kairos_testing.virtual.system.kernel import Thread, kernel, os_error, replace, wait_for, wake_all

READ = selectors.EVENT_READ
WRITE = selectors.EVENT_WRITE

table: dict[int, Descriptor] = {}
"""The open descriptors of all processes. Their numbers lie above those of real files."""

_numbers = itertools.count(1 << 30)


class Descriptor:
    """Anything with a simulated file descriptor. It is closed when its process ends."""

    def __init__(self) -> None:
        self.number = next(_numbers)
        self.process = kernel.process
        self.waiters: list[Thread] = []
        self.on_change: Callable[[Descriptor], None] | None = None  # tells its selector
        table[self.number] = self
        self.process.resources[self] = None

    def fileno(self) -> int:
        return self.number

    def events(self) -> int:
        """Return READ and WRITE, for the calls that would not block."""
        return 0

    def changed(self) -> None:
        """Wake all who wait for `events`."""
        wake_all(self.waiters)
        if self.on_change is not None:
            self.on_change(self)

    def release(self) -> None:
        table.pop(self.number, None)
        self.process.resources.pop(self, None)
        self.number = -1


class ReadEnd(Descriptor):
    """The end of a pipe from which a process reads. The pipe's size has no limit."""

    def __init__(self) -> None:
        super().__init__()
        self._data = bytearray()
        self._has_ended = False

    def events(self) -> int:
        return READ if self._data or self._has_ended else 0

    def read(self, size: int) -> bytes:
        wait_for(self.events, self.waiters)
        data = bytes(self._data[:size])
        del self._data[:size]
        return data

    def feed(self, data: bytes) -> None:
        self._data += data
        self.changed()

    def end(self) -> None:
        self._has_ended = True
        self.changed()


class WriteEnd(Descriptor):
    def __init__(self, other: ReadEnd) -> None:
        super().__init__()
        self._other = other

    def events(self) -> int:
        return WRITE

    def write(self, data: bytes) -> int:
        if self._other.number < 0:
            raise os_error(errno.EPIPE)
        self._other.feed(data)
        return len(data)

    def release(self) -> None:
        super().release()
        self._other.end()


class PipeFile(io.RawIOBase):
    """An end of a pipe as an unbuffered file."""

    def __init__(self, end: Any) -> None:
        self._end = end

    def readable(self) -> bool:
        return isinstance(self._end, ReadEnd)

    def writable(self) -> bool:
        return isinstance(self._end, WriteEnd)

    def readinto(self, buffer: Any) -> int:
        data = self._end.read(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def write(self, buffer: Any) -> int:
        written: int = self._end.write(bytes(buffer))
        return written

    def close(self) -> None:
        super().close()
        self._end.release()


def _pipe() -> tuple[int, int]:
    reading = ReadEnd()
    return reading.number, WriteEnd(reading).number


def _select(readers: Sequence[Any], writers: Any, others: Any, timeout: float | None = None) -> tuple[list[Any], ...]:
    """`select.select` for one reader, which is all that Kairos asks of it."""
    [given] = readers
    found = table[given if isinstance(given, int) else given.fileno()]
    is_ready = wait_for(lambda: found.events() & READ, found.waiters, timeout)
    return [given] if is_ready else [], [], []


def install() -> None:
    replace(os, pipe=_pipe)
    replace(select, select=_select)
