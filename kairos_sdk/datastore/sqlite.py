"""Takes and checks snapshots of the SQLite database in which k3s keeps a cluster.

All functions block, and raise OSError, or ValueError for damaged data. Source: k3s-io/kine, pkg/drivers/sqlite.
"""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from kairos_core.system.files import sync_to_disk
from kairos_sdk.datastore.stored_objects import MASTER_LEASES, SYSTEM_NAMESPACE, restored_revision, uid_of

BUSY_TIMEOUT = 30.0
"""Seconds to wait for a lock. Readers wait only while k3s recovers the database after a crash."""


def copy(database: Path, target: Path) -> None:
    """Take a snapshot without blocking writers. A plain file copy would miss the data in the write-ahead log.

    kine does not flush that log after each write. This does, so that a power cut loses nothing that a backup has.
    """
    with _open(database, "mode=ro") as connection:
        connection.execute("SELECT MAX(id) FROM kine").fetchall()  # VACUUM alone does not notice a truncated file
        connection.execute("VACUUM INTO ?", (str(target),))
    with suppress(FileNotFoundError):
        sync_to_disk(database.with_name(f"{database.name}-wal"))


def cluster_uid(snapshot: Path) -> str:
    """Read a whole snapshot, and return the UID of its cluster."""
    with _open(snapshot, "immutable=1") as connection:
        if connection.execute("PRAGMA quick_check(1)").fetchall() != [("ok",)]:
            raise ValueError("the SQLite snapshot is truncated or altered")
        query = "SELECT CAST(value AS BLOB), deleted FROM kine WHERE name = ? ORDER BY id DESC LIMIT 1"
        stored, is_deleted = connection.execute(query, (SYSTEM_NAMESPACE,)).fetchone() or (None, True)
    return uid_of(None if is_deleted else stored)


def changes(snapshot: Path, prefixes: tuple[str, ...]) -> Iterator[tuple[str, bytes]]:
    """Yield the keys with these prefixes and their values, oldest first. A deletion has an empty value."""
    query = "SELECT name, CAST(value AS BLOB), deleted FROM kine WHERE name GLOB ? ORDER BY id"
    with _open(snapshot, "immutable=1") as connection:
        for prefix in prefixes:
            for key, stored, is_deleted in connection.execute(query, (f"{prefix}*",)):
                yield key, b"" if is_deleted else stored or b""


def copy_for_restore(snapshot: Path, target: Path) -> int:
    """Copy a snapshot, advance its revision (see `restored_revision`), and return that.

    The revision is the highest row ID. The new row also marks all earlier revisions as compacted. It must not mark its
    own, because kine's first watches begin there, nor fewer, because old kine fills every gap after the mark.

    The old masters' addresses are deleted. k3s drops their expiry when it converts the data to etcd, and they would
    then stay endpoints of the Service `kubernetes`. Source: k3s-io/k3s, pkg/etcd/etcd.go (migrateFromSQLite).
    """
    shutil.copyfile(snapshot, target)
    with _open(target, "mode=rw") as connection, connection:
        revision = restored_revision(connection.execute("SELECT MAX(id) FROM kine").fetchone()[0], time.time())
        connection.execute("DELETE FROM kine WHERE name = 'compact_rev_key' OR name GLOB ?", (f"{MASTER_LEASES}*",))
        connection.execute(
            "INSERT INTO kine (id, name, created, deleted, create_revision, prev_revision, lease, value) "
            "VALUES (:revision, 'compact_rev_key', 1, 0, 0, :revision - 1, 0, x'')",
            {"revision": revision},
        )
    return revision


@contextmanager
def _open(path: Path, options: str) -> Iterator[sqlite3.Connection]:
    try:
        with closing(
            sqlite3.connect(f"{path.absolute().as_uri()}?{options}", timeout=BUSY_TIMEOUT, uri=True)
        ) as connection:
            yield connection
    except sqlite3.Error as error:
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from None
        raise ValueError(f"SQLite reports: {error}") from None
