"""The directory of a snapshot: the data, the cluster's keys, and the checksums of both."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.interfaces.datastore import EXTERNAL, Snapshot
from kairos_core.system.files import is_present, sync_to_disk
from kairos_sdk.datastore import etcd, external, sqlite
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.datastore.stored_workloads import PREFIXES, StoredWorkloads, read_workloads
from kairos_sdk.host.files import file_digest
from kairos_sdk.host.trees import delete_trees

__all__ = ["SnapshotFiles", "check_restore_space"]

SPARE_SPACE = 200 << 20
"""Free bytes that a restore needs in addition to its copies of the data. etcd allocates two logs of 64 MB."""

_PARALLEL_SYNCS = 16
_CHECKSUMS = "sha256sums"
_FORMATS = {"etcd": etcd, "sqlite": sqlite}
_UID_READERS = {"etcd": etcd.cluster_uid, "sqlite": sqlite.cluster_uid, EXTERNAL: external.cluster_uid}


class SnapshotFiles:
    """The files of one snapshot. Get an instance from `create` or `verified`.

    Keys are named by their path below the engine's directory, such as `etcd/ca.key`. The methods raise OSError or
    ValueError: `create` turns those into EngineError, and so does `datastore_errors`.
    """

    def __init__(self, directory: Path, kind: str) -> None:
        self._directory = directory
        self.kind = kind
        self.exported_revision = 0
        """The revision that `export_data` has given to its last copy."""
        self._data = directory / f"{kind}.db"

    @classmethod
    @asynccontextmanager
    async def create(cls, directory: Path, kind: str) -> AsyncIterator[SnapshotFiles]:
        """Start a snapshot in a new or empty directory. The directory is emptied if the snapshot fails.

        The caller adds the data and the keys, and then calls `finish`.
        """
        with datastore_errors("take a snapshot"):
            files = cls(directory, kind)
            await finish_in_thread(files._begin)
            try:
                yield files
            except BaseException:
                await finish_in_thread(files._empty)
                raise

    @classmethod
    async def verified(cls, directory: Path, snapshot: Snapshot) -> SnapshotFiles:
        """Open a snapshot, and verify that its files are complete and match its description. Raises EngineError."""
        try:
            with datastore_errors("restore this backup"):
                if snapshot.kind not in _UID_READERS:
                    raise ValueError(f"the backup's kind of datastore, {snapshot.kind!r}, is unknown")
                files = cls(directory, snapshot.kind)
                await finish_in_thread(files._verify, snapshot.cluster_uid)
        except EngineError as error:
            raise EngineError(f"{error} Nothing was changed. Use another backup.") from None
        return files

    async def add_database(self, database: Path) -> None:
        """Add data to the snapshot from a database file: SQLite (even while in use), or that of a stopped etcd."""
        await finish_in_thread(sqlite.copy if self.kind == "sqlite" else etcd.copy_stopped, database, self._data)

    async def add_running_etcd(
        self, authority: Path, certificate: Path, key: Path, *, port: int = etcd.CLIENT_PORT
    ) -> None:
        """Add the data of this machine's running etcd to the snapshot, using the given client certificate."""
        await etcd.download((authority, certificate, key), self._data, port)

    async def add_cluster_uid(self, keys: Path, kubeconfig: Path | None) -> None:
        """Add the only data of a snapshot of the kind "external". Raises EngineError too.

        The API server of `kubeconfig` is asked. Without one, its last answer is used, which the directory `keys` keeps.
        """
        uid = await external.served_uid(kubeconfig, keys) if kubeconfig else external.saved_uid(keys)
        _write_private(self._data, uid.encode())

    def add_etcd_snapshot(self, file: Path) -> None:
        """Move an etcd snapshot file into the snapshot directory. Both must be on the same file system."""
        file.chmod(0o600)
        file.replace(self._data)

    def add_keys(self, base: Path, required: Iterable[str], optional: Iterable[str] = ()) -> None:
        """Copy key files into the snapshot. Their paths are relative to the given directory."""
        for name in required:
            self.write(name, (base / name).read_bytes())
        for name in optional:
            with suppress(FileNotFoundError):
                self.write(name, (base / name).read_bytes())

    def write(self, name: str, content: bytes) -> None:
        """Write a small file into the snapshot."""
        _write_private(self._path(name), content)

    async def finish(self, engine: str, version: str, node_name: str) -> Snapshot:
        """Verify the data, write the checksums, and return the snapshot's description."""
        uid = await finish_in_thread(_UID_READERS[self.kind], self._data)
        await finish_in_thread(self._seal)
        return Snapshot(engine=engine, version=version, kind=self.kind, cluster_uid=uid, node_name=node_name)

    def read(self, name: str) -> bytes:
        """Return the content of a small file, or b"" if the snapshot does not have it."""
        return self._path(name).read_bytes() if is_present(self._path(name)) else b""

    def require(self, names: Iterable[str]) -> None:
        """Raise ValueError unless the snapshot has these small files."""
        if missing := [name for name in names if not self.read(name)]:
            raise ValueError(f"the backup lacks {', '.join(missing)}")

    def check_space(self, directory: Path, copies: int) -> None:
        """Raise ValueError if a directory has no space for the given number of copies of the snapshot's data.

        The directory does not have to exist yet.
        """
        _check_space(directory, copies * self._data.stat().st_size)

    async def etcd_version(self) -> tuple[int, ...]:
        """Return the version of the etcd that wrote the data, such as (3, 6, 0)."""
        return await finish_in_thread(etcd.version_of, self._data)

    async def export_data(self, target: Path) -> None:
        """Copy the snapshot's data to `target` for a restore.

        The copy has a higher revision number, so that running clients notice the restore.
        """
        _write_private(target, b"")
        self.exported_revision = await finish_in_thread(_FORMATS[self.kind].copy_for_restore, self._data, target)
        await finish_in_thread(sync_to_disk, target, target.parent)

    def export_keys(self, base: Path, names: Iterable[str]) -> list[Path]:
        """Copy the named key files from the snapshot to a directory, skipping missing ones. Return the new paths."""
        found = {base / name: content for name in names if (content := self.read(name))}
        for path, content in found.items():
            _write_private(path, content)
        _sync_together(*found, *{parent for path in found for parent in path.parents if parent.is_relative_to(base)})
        return list(found)

    def _path(self, name: str) -> Path:
        return self._directory / name.replace("/", "_")

    def _begin(self) -> None:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if any(self._directory.iterdir()):
            raise ValueError(f"the snapshot directory {self._directory} is not empty")
        self._directory.chmod(0o700)
        _write_private(self._data, b"")

    def _empty(self) -> None:
        delete_trees(self._directory.iterdir())

    def _seal(self) -> None:
        paths = sorted(self._directory.iterdir())
        paths.sort(key=lambda path: path == self._data)  # the data comes last, so that a truncated list lacks it
        self.write(_CHECKSUMS, "".join(f"{file_digest(path)}  {path.name}\n" for path in paths).encode())
        _sync_together(*self._directory.iterdir(), self._directory)

    def _verify(self, cluster_uid: str) -> None:
        lines = (self._directory / _CHECKSUMS).read_text(errors="replace").splitlines()
        present = {path.name: path for path in self._directory.iterdir()}
        listed = {name: digest for digest, _, name in (line.partition("  ") for line in lines)}
        for name in sorted({self._data.name, *listed}):
            if name not in present or listed.get(name) != file_digest(present[name]):
                raise ValueError(f"the backup's file {name[:80]!r} is missing, truncated or altered")
        if (found := _UID_READERS[self.kind](self._data)) != cluster_uid:
            raise ValueError(f"the backup contains the cluster {found}, but its description names {cluster_uid}")


def workloads_in(directory: Path, kind: str) -> StoredWorkloads:
    """Return the pods and the applications of a snapshot, if it has objects. Blocks. Raises OSError, ValueError."""
    if kind not in _FORMATS:
        return StoredWorkloads()
    return read_workloads(_FORMATS[kind].changes(directory / f"{kind}.db", PREFIXES))


def check_restore_space(directory: Path, size: int) -> None:
    """Raise EngineError if a restore cannot write `size` bytes into a directory. A size of 0 skips the check."""
    if size:
        with datastore_errors("restore this backup"):
            _check_space(directory, size)


def _check_space(directory: Path, size: int) -> None:
    existing = next(path for path in (directory, *directory.parents) if is_present(path))
    needed = size + SPARE_SPACE
    free = shutil.disk_usage(existing).free
    if free < needed:
        raise ValueError(f"the operation needs {needed >> 20} MiB in {existing}, and {free >> 20} MiB are free")


def _sync_together(*paths: Path) -> None:
    """Like `sync_to_disk`, but all at once, so that the file system can cover many small files with one flush."""
    with ThreadPoolExecutor(_PARALLEL_SYNCS) as pool:
        list(pool.map(sync_to_disk, paths))


def _write_private(path: Path, content: bytes) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
