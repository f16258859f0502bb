"""Locks of files and SQLite databases. They are real, and are also released when their simulated process ends.

A commit to a database counts as an fsync.
"""

from __future__ import annotations

import fcntl
import os
import re
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Literal

from kairos_testing.virtual.system import fsync
from kairos_testing.virtual.system.files import disks, real, resolve
from kairos_testing.virtual.system.kernel import kernel, replace, sleep

RETRY = 0.01
"""Seconds between two attempts to take a lock that another process holds."""

_COMMITS = re.compile(r"(^|;)\s*(commit|vacuum)\b", re.IGNORECASE)

# Values of SQLite's `pragma synchronous`.
_OFF = 0
_NORMAL = 1

real_flock = fcntl.flock
_connect = sqlite3.connect


class _FileLock:
    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._inode = real.fstat(descriptor).st_ino
        self._process = kernel.process
        if earlier := disks.on_close.get(descriptor):  # a file object has closed that descriptor
            earlier()
        self._process.resources[self] = None
        disks.on_close[descriptor] = self._forget

    def release(self) -> None:
        self._forget()
        with suppress(OSError):
            if real.fstat(self._descriptor).st_ino == self._inode:  # otherwise the number belongs to another file
                real_flock(self._descriptor, fcntl.LOCK_UN)

    def _forget(self) -> None:
        self._process.resources.pop(self, None)
        del disks.on_close[self._descriptor]


def _lock(file: Any, operation: int) -> None:
    descriptor = file if isinstance(file, int) else file.fileno()
    while True:
        try:
            real_flock(descriptor, operation | fcntl.LOCK_NB)
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
            sleep(RETRY)
        else:
            _FileLock(descriptor)
            return


class _Database(sqlite3.Connection):
    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._process = kernel.process
        self._process.resources[self] = None

    def execute(self, query: str, parameters: Any = (), /) -> sqlite3.Cursor:
        with self._syncing(query):
            return super().execute(query, [resolve(parameters[0])] if query == "VACUUM INTO ?" else parameters)

    def executemany(self, query: str, parameters: Any, /) -> sqlite3.Cursor:
        with self._syncing(query):
            return super().executemany(query, parameters)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        with self._syncing(script):
            return super().executescript(script)

    def commit(self) -> None:
        with self._syncing():
            super().commit()

    def __exit__(self, *error: Any) -> Literal[False]:
        with self._syncing():
            return super().__exit__(*error)

    @contextmanager
    def _syncing(self, statements: str = "") -> Iterator[None]:
        """Count a commit inside the block as one fsync. SQLite makes its own in C, where they cannot be replaced."""
        was_open = self.in_transaction
        changes = self.total_changes
        yield
        if self.in_transaction or not (was_open or self.total_changes != changes or _COMMITS.search(statements)):
            return
        [[level]] = super().execute("pragma synchronous")
        [[journal]] = super().execute("pragma journal_mode")
        if (journal, level) == ("wal", _NORMAL):
            fsync.forbid_on_loop()  # only the rare commit that makes a checkpoint syncs
        elif level != _OFF:
            fsync.wait_for_disk()

    def close(self) -> None:
        self._process.resources.pop(self, None)
        super().close()

    release = close


def _open_database(database: Any, *arguments: Any, **keywords: Any) -> sqlite3.Connection:
    name = os.fspath(database)
    if name.startswith("file:"):
        name = "file:" + resolve("/" + name.removeprefix("file:").lstrip("/"))
    elif name not in ("", ":memory:"):
        name = resolve(name)
    keywords["factory"] = _Database
    connection: sqlite3.Connection = _connect(name, *arguments, **keywords)
    return connection


def install() -> None:
    replace(fcntl, flock=_lock)
    replace(sqlite3, connect=_open_database)
