"""Stores the ledger in one SQLite file.

    entry (bucket text, key text, signed blob)      primary key (bucket, key)

With WAL and synchronous=NORMAL, a saved batch survives kill -9 of the agent. A power failure may lose the last batches,
but never part of one, and peers restore them. A new file is renamed into place only when it is complete, so a
`ledger.db` that is empty or has no header is always damaged.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from kairos_core import LedgerStore, StoreBatch, StoreError
from kairos_core.system.files import is_present
from kairos_sdk.host.disk_errors import write_error
from kairos_sdk.host.files import damaged_path

FORMAT = 1
"""The schema version (SQLite's user_version). Newer versions are rejected."""

APPLICATION = 0x4B616972
"""SQLite's application_id, `Kair`, which distinguishes our database from those of other applications."""

LOCK_WAIT = 5.0
"""Seconds to wait for the database lock, which a stopping agent may still hold. Raising it delays the error when a
second agent uses the same directory."""

_CREATE = f"""
    begin;
    create table entry (
        bucket text not null, key text not null, signed blob not null, primary key (bucket, key)
    );
    pragma application_id = {APPLICATION};
    pragma user_version = {FORMAT};
    commit;
"""


class SqliteStore(LedgerStore):
    """Stores the ledger in `directory/ledger.db`. The database is not opened until the store is first used."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "ledger.db"
        self._connection: sqlite3.Connection | None = None

    def load(self) -> list[bytes]:
        """Return all saved entries. Raises StoreError.

        A damaged file is set aside as `ledger.db.damaged-DATE`, which the error reports. The next call starts with an
        empty ledger, which peers restore.
        """
        with self._explained("read", damaged=self._set_aside):
            if self._connection is None and write_error(self.path.parent):
                return self._load_read_only()
            return _read_entries(self._open())

    def _load_read_only(self) -> list[bytes]:
        """Read the ledger from a disk that refuses writes. Nothing can change the files there, so no lock is needed."""
        # SQLite cannot create a missing WAL, and ignores that of an immutable file. See sqlite.org/uri.html.
        has_wal = is_present(Path(f"{self.path}-wal"))
        try:
            with closing(_connect(self.path, "mode=ro&vfs=unix-none" if has_wal else "immutable=1")) as connection:
                connection.execute("pragma locking_mode = exclusive")  # keeps the WAL's index in memory
                self._check_format(connection)
                return _read_entries(connection)
        except sqlite3.Error, _Damage:
            return []  # the file cannot be set aside, and peers restore its entries

    def save(self, batch: StoreBatch) -> None:
        """Save a batch of ledger changes atomically. After a StoreError, the caller may retry the same batch."""
        self._write(batch)

    def rewrite(self, batch: StoreBatch) -> None:
        """Replace all saved ledger entries with the entries in `batch`. Raises StoreError."""
        self._write(batch, is_all=True)

    def _write(self, batch: StoreBatch, *, is_all: bool = False) -> None:
        # Leaving the connection's block commits, or rolls back after an error.
        with self._explained("saved", damaged=self._advise_restart), self._open() as connection:
            connection.execute("begin immediate")
            if is_all:
                connection.execute("delete from entry")
            connection.executemany("delete from entry where bucket = ? and key = ?", batch.delete)
            connection.executemany("insert or replace into entry values (?, ?, ?)", batch.put)

    def close(self) -> None:
        """Close the database. The next read or write opens it again."""
        if self._connection is not None:
            with suppress(sqlite3.Error):  # the final checkpoint is optional: the WAL has all data
                self._connection.close()
            self._connection = None

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            if not is_present(self.path):
                self._create()
            connection = _connect(self.path)
            try:
                self._prepare(connection)
            except BaseException:
                connection.close()
                raise
            self._connection = connection
            weakref.finalize(self, connection.close)  # a store that is dropped releases its lock
        return self._connection

    def _prepare(self, connection: sqlite3.Connection) -> None:
        # Lock exclusively: two agents on one state directory would share an identity and displace each other.
        connection.execute("pragma locking_mode = exclusive")
        self._check_format(connection)
        connection.execute("pragma journal_mode = wal")
        connection.execute("pragma synchronous = normal")
        connection.execute("begin immediate")
        connection.execute("commit")

    def _create(self) -> None:
        """Create the database under a temporary name, then rename it. The database, WAL and SHM files get mode 0600."""
        unfinished = self.path.with_name("ledger.db.new")
        unfinished.unlink(missing_ok=True)
        # These remain if a killed agent's database was moved away, and SQLite would replay them into the new one.
        for suffix in ("-wal", "-shm"):
            Path(f"{self.path}{suffix}").unlink(missing_ok=True)
        os.close(os.open(unfinished, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
        with closing(_connect(unfinished)) as connection:
            connection.executescript(_CREATE)
        unfinished.replace(self.path)

    def _check_format(self, connection: sqlite3.Connection) -> None:
        (application,) = connection.execute("pragma application_id").fetchone()
        (version,) = connection.execute("pragma user_version").fetchone()
        if not application and not version:
            raise _Damage("the file has no header")
        if application != APPLICATION:
            raise StoreError(f"{self.path} is the database of another application. Move it away and start again.")
        if version > FORMAT:
            raise StoreError(
                f"{self.path} has format {version}, written by a newer kairos-store-sqlite; this version supports "
                f"up to {FORMAT}. Reinstall the newer version, or move the file away; peers will restore the ledger."
            )

    @contextmanager
    def _explained(self, done: str, damaged: Callable[[str], StoreError]) -> Iterator[None]:
        """Convert SQLite and disk errors into a StoreError with a suggested fix."""
        try:
            yield
        except _Damage as damage:
            raise damaged(str(damage)) from None
        except UnicodeDecodeError as error:  # SQLite's error message quotes the corrupt bytes
            raise damaged("it contains invalid UTF-8") from error
        except sqlite3.Error as error:
            code = getattr(error, "sqlite_errorcode", 0) & 0xFF
            if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                raise damaged(str(error)) from error
            raise StoreError(f"the ledger cannot be {done}: {self._cause(code, error)}") from error
        except OSError as error:
            raise StoreError(f"the ledger cannot be {done}: {error.strerror}: {self.path}.") from error

    def _cause(self, code: int, error: sqlite3.Error) -> str:
        directory = self.path.parent
        if code == sqlite3.SQLITE_FULL:
            free = shutil.disk_usage(directory).free
            return f"the disk of {directory} is full ({free} bytes free). Free some space on it."
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return f"another process holds {self.path}. Stop the second agent that runs on this directory."
        if code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM):
            return f"{error}: {self.path}. Make {directory} writable for the agent."
        return f"{error}: {self.path}. Look for disk errors in the kernel log (dmesg)."

    def _set_aside(self, why: str) -> StoreError:
        self.close()
        aside = damaged_path(self.path)
        for suffix in ("-wal", "-shm", ""):
            side = Path(f"{self.path}{suffix}")
            if is_present(side):
                side.rename(f"{aside}{suffix}")
        return StoreError(
            f"the ledger {self.path} is damaged ({why}) and was renamed to {aside.name}. The agent continues with an "
            "empty ledger and restores it from its peers. Check the disk."
        )

    def _advise_restart(self, why: str) -> StoreError:
        self.close()
        return StoreError(
            f"the ledger {self.path} is damaged ({why}). Restart the agent: it renames the damaged file and restores "
            "the ledger from its peers."
        )


class _Damage(Exception):
    """The database is damaged."""


def _read_entries(connection: sqlite3.Connection) -> list[bytes]:
    (result,) = connection.execute("pragma quick_check(1)").fetchone()
    if result != "ok":
        raise _Damage(" ".join(result.split()))
    # SQLite has no content checksums; a corrupt entry is detected later by its signature.
    return [bytes(signed) for (signed,) in connection.execute("select cast(signed as blob) from entry")]


def _connect(path: Path, options: str = "mode=rw") -> sqlite3.Connection:
    # The node calls from one thread at a time, not always the same one. mode=rw never creates the file.
    return sqlite3.connect(
        f"{path.absolute().as_uri()}?{options}",
        uri=True,
        timeout=LOCK_WAIT,
        isolation_level=None,
        check_same_thread=False,
    )
