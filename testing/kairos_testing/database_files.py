"""Real database files for the fake Kubernetes engines: k3s' SQLite format for `*.db`, otherwise etcd's format.

Each file has the namespace kube-system where Kubernetes stores it, and the fake's own state under one other key. The
masters' leases have their real keys.
"""

from __future__ import annotations

import json
import os
import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from kairos_sdk.datastore.bolt import BoltFile, create_bolt_file
from kairos_sdk.datastore.etcd import REVISION
from kairos_sdk.datastore.stored_objects import MASTER_LEASES, SYSTEM_NAMESPACE, protobuf_field

_STATE = "/registry/fake/state"
_COMPACTED = b"finishedCompactRev"
_TABLE = (
    "CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER, deleted INTEGER, "
    "create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB)"
)


def write_database(  # noqa: PLR0913 - the keyword arguments are optional
    path: Path,
    cluster_uid: str,
    state: str,
    *,
    leases: Mapping[str, int] | None = None,
    etcd: str = "3.6.0",
    revision: int = 0,
) -> None:
    """Replace a database file atomically. Only its owner can read it.

    `leases` maps the address of each master to the seconds that its lease lasts; 0 is for ever.
    `revision` is the one that `read_revision` returns.
    """
    values = {SYSTEM_NAMESPACE: json.dumps({"metadata": {"uid": cluster_uid}}).encode(), _STATE: state.encode()}
    lifetimes = {MASTER_LEASES + address: seconds for address, seconds in (leases or {}).items()}
    values |= {key: str(seconds).encode() for key, seconds in lifetimes.items()}
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f"{path.name}.{os.getpid()}.new")
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        if path.suffix != ".db":
            changes = {
                revision.to_bytes(8) + b"_" + bytes(8): encode_field(1, key.encode()) + encode_field(5, value)
                for revision, (key, value) in enumerate(values.items(), 2)
            }
            meta = {_COMPACTED: REVISION.pack(revision, b"_", 0)} if revision else {}
            create_bolt_file(file, {b"key": changes, b"meta": meta, b"cluster": {b"clusterVersion": etcd.encode()}})
    if path.suffix == ".db":
        with closing(sqlite3.connect(draft)) as connection, connection:
            connection.executescript(f"PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; {_TABLE}")
            rows = [(key, lifetimes.get(key, 0), value) for key, value in values.items()]
            connection.executemany("INSERT INTO kine (name, deleted, lease, value) VALUES (?, 0, ?, ?)", rows)
            if revision:
                connection.execute("INSERT INTO kine (id, name, value) VALUES (?, 'compact_rev_key', x'')", [revision])
    draft.replace(path)


def read_database(path: Path) -> str:
    """Return the fake's state from a database file. Raises FileNotFoundError."""
    return _values(path)[_STATE].decode()


def read_leases(path: Path) -> dict[str, int]:
    """Return the masters' leases in a database file, as `write_database` takes them. Raises FileNotFoundError."""
    found = _values(path).items()
    return {key.removeprefix(MASTER_LEASES): int(value) for key, value in found if key.startswith(MASTER_LEASES)}


def read_revision(path: Path) -> int:
    """Return the revision after the last compaction, which only a restore sets here, or 0. Raises FileNotFoundError."""
    with path.open("rb") as file:
        if path.suffix != ".db":
            marks = (each.value for each in BoltFile(file).entries(b"meta") if each.key == _COMPACTED)
            return next((int(REVISION.unpack_from(mark)[0]) for mark in marks), 0)
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?immutable=1", uri=True)) as connection:
        return int(connection.execute("SELECT MAX(id) FROM kine WHERE name = 'compact_rev_key'").fetchone()[0] or 0)


def _values(path: Path) -> dict[str, bytes]:
    with path.open("rb") as file:
        if path.suffix != ".db":
            changes = BoltFile(file).entries(b"key")
            return {protobuf_field(each.value, 1).decode(): protobuf_field(each.value, 5) for each in changes}
    with closing(sqlite3.connect(f"{path.absolute().as_uri()}?immutable=1", uri=True)) as connection:
        return {name: bytes(value) for name, value in connection.execute("SELECT name, value FROM kine")}


def encode_field(number: int, content: bytes) -> bytes:
    """Encode a Protobuf field of bytes."""
    head = bytearray([number << 3 | 2])
    size = len(content)
    while size >= 0x80:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([*head, size]) + content
