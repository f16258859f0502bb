"""Takes and checks snapshots of etcd. A snapshot is etcd's database file, followed by its SHA-256.

The plain functions block. All raise OSError, or ValueError for damaged data.
Source: etcd-io/etcd, server/storage/mvcc.
"""

from __future__ import annotations

import asyncio
import hashlib
import shutil
import struct
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import BinaryIO

from kairos_core.system.files import lock
from kairos_sdk.datastore.bolt import BoltFile
from kairos_sdk.datastore.grpc import parts, stream, tls_context
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.datastore.stored_objects import (
    MASTER_LEASES,
    SYSTEM_NAMESPACE,
    protobuf_field,
    restored_revision,
    uid_of,
)

CLIENT_PORT = 2379

TIMEOUT = 60.0
"""Seconds that etcd may be silent while it sends a snapshot."""

REVISION = struct.Struct(">QcQ")
"""The key of a change: the revision, `_`, and the change's index in that revision. A deletion has one more byte."""

_COMPACTED = b"finishedCompactRev"
_LEASES = MASTER_LEASES.encode()
_RETIRED_LEASES = b"/registry/formermaster/"  # as long as _LEASES, because it overwrites that in place
_DIGEST = 32  # bytes of the SHA-256 at the end of a snapshot
_CHUNK = 1 << 20  # bytes per read


async def download(credentials: Sequence[Path], target: Path, port: int = CLIENT_PORT) -> None:
    """Take a snapshot of the etcd on this machine, with the files of `Engine.etcd_credentials`.

    An error of etcd only shortens the file, so verify it with `cluster_uid`. Source: api/etcdserverpb/rpc.proto.
    """
    context = await asyncio.to_thread(tls_context, credentials)
    with await asyncio.to_thread(target.open, "wb") as file:
        async with aclosing(stream(port, context, "/etcdserverpb.Maintenance/Snapshot", b"")) as answers:
            while (answer := await _next_answer(answers, port)) is not None:
                await finish_in_thread(file.writelines, parts(answer, 3))


async def _next_answer(answers: AsyncIterator[bytes], port: int) -> bytes | None:
    try:
        async with asyncio.timeout(TIMEOUT):
            return await anext(answers, None)
    except OSError as error:
        reason = str(error) or "no answer"
        raise ValueError(f"etcd on port {port} did not send it ({reason}). See: kairos engine logs") from None


def copy_stopped(database: Path, target: Path) -> None:
    """Take a snapshot from the database file of a stopped etcd. This needs no quorum."""
    with database.open("rb") as source, target.open("w+b") as file:
        try:
            lock(source.fileno(), shared=True)
        except BlockingIOError:
            raise ValueError("etcd is still running") from None
        shutil.copyfileobj(source, file, _CHUNK)
        file.truncate(BoltFile(source).size)
        _append_digest(file)


def cluster_uid(snapshot: Path) -> str:
    """Read a whole snapshot, and return the UID of its cluster."""
    wanted = SYSTEM_NAMESPACE.encode()
    stored = None
    with snapshot.open("rb") as file:
        size = snapshot.stat().st_size - _DIGEST
        if _digest(file, size) != file.read():
            raise ValueError("the etcd snapshot is truncated or altered")
        for entry in BoltFile(file).entries(b"key"):
            if protobuf_field(entry.value, 1) == wanted:
                stored = protobuf_field(entry.value, 5)
    return uid_of(stored)


def version_of(snapshot: Path) -> tuple[int, ...]:
    """Return the version of the etcd that wrote a snapshot, such as (3, 6, 0)."""
    with snapshot.open("rb") as file:
        facts = {entry.key: entry.value for entry in BoltFile(file).entries(b"cluster")}
    return tuple(map(int, facts.get(b"clusterVersion", b"").split(b".")))


def changes(snapshot: Path, prefixes: tuple[str, ...]) -> Iterator[tuple[str, bytes]]:
    """Yield the keys with these prefixes and their values, oldest first. A deletion has an empty value."""
    with snapshot.open("rb") as file:
        for entry in BoltFile(file).entries(b"key"):
            if (key := protobuf_field(entry.value, 1).decode(errors="replace")).startswith(prefixes):
                yield key, protobuf_field(entry.value, 5)


def copy_for_restore(snapshot: Path, target: Path) -> int:
    """Copy a snapshot, advance its revision (see `restored_revision`), and return that. Also clears all alarms.

    etcd continues after the last compacted revision. Its own tool for this is missing in k3s, k0s and older images.

    The old masters' leases get a name that Kubernetes does not read. Otherwise the masters would stay endpoints of the
    Service `kubernetes` until the leases expire, or for ever if a conversion from SQLite has dropped their expiry.
    Deleting the keys would need a rewrite of the tree.
    """
    shutil.copyfile(snapshot, target)
    with target.open("r+b") as file:
        database = BoltFile(file)
        meta = {entry.key: entry.value for entry in database.entries(b"meta")}
        latest = meta.get(_COMPACTED, b"")
        for change in database.entries(b"key"):
            latest = max(latest, change.key)
            if protobuf_field(change.value, 1).startswith(_LEASES):
                database.overwrite(change, change.value.replace(_LEASES, _RETIRED_LEASES, 1))
        revision = restored_revision(REVISION.unpack_from(latest)[0], time.time())
        database.replace_buckets({b"meta": meta | {_COMPACTED: REVISION.pack(revision, b"_", 0)}, b"alarm": {}})
        _append_digest(file)
    return revision


def _append_digest(file: BinaryIO) -> None:
    file.write(_digest(file, file.seek(0, 2)))


def _digest(file: BinaryIO, size: int) -> bytes:
    """Return the SHA-256 of the first `size` bytes, and leave the position after them."""
    digest = hashlib.sha256()
    file.seek(0)
    for start in range(0, size, _CHUNK):
        digest.update(file.read(min(_CHUNK, size - start)))
    return digest.digest()
