"""The directory in which a k3s server keeps its datastore and keys, and how it is replaced safely.

During a replacement the old directory is `server.previous`. While that exists, the new directory is incomplete and no
client has used it, so going back loses nothing.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from kairos_core import sync_to_disk
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

# The database files below the server's directory.
SQLITE = "db/state.db"
ETCD = "db/etcd/member/snap/db"

_log = logging.getLogger(__name__)


class ServerDirectory:
    """The directory `server` in k3s' data directory. Stop k3s before changing it."""

    def __init__(self, disk: Disk, data_directory: str) -> None:
        self._disk = disk
        self._name = f"{data_directory}/server"
        self.path = disk.path(self._name)
        self._previous = disk.path(f"{self._name}.previous")

    @property
    def kind(self) -> str | None:
        """The type of datastore on the disk (etcd or SQLite), or None. If both exist, etcd wins, as in k3s."""
        return next((kind for kind, name in (("etcd", ETCD), ("sqlite", SQLITE)) if (self.path / name).exists()), None)

    @property
    def is_interrupted(self) -> bool:
        """True if a replacement of the k3s server directory has begun, and was neither finished nor undone."""
        return self._previous.exists()

    @asynccontextmanager
    async def replacement(self, needed: Sequence[str] = ()) -> AsyncIterator[None]:
        """Replace the server directory with a new directory that contains only the manifests and the `needed` files.

        Those are the user's, such as an audit policy, which k3s' hardening guide puts into this directory.

        If the `with` block fails, the old directory is put back.

        Otherwise the old directory is kept under another name. Raises OSError, EngineError.
        """
        try:
            await finish_in_thread(self._begin, needed)
            yield
        except BaseException:
            await finish_in_thread(self._go_back)
            raise
        await finish_in_thread(self._commit)

    def recover(self) -> None:
        """Restore the old server directory if a crash has interrupted its replacement. Raises EngineError."""
        if self.is_interrupted:
            kept = self._disk.retire(self._name)  # someone may have started k3s with it by hand
            _log.warning("a restore or conversion was interrupted, and is undone; its files are in %s", kept)
            with datastore_errors(f"put {self._previous} back"):
                self._go_back()

    def _begin(self, needed: Sequence[str]) -> None:
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.path.rename(self._previous)
        sync_to_disk(self.path.parent)
        self.path.mkdir(mode=0o700)
        if (self._previous / "manifests").is_dir():
            shutil.copytree(self._previous / "manifests", self.path / "manifests", symlinks=True)
        for path in map(self._disk.path, needed):
            if path.is_relative_to(self.path) and (old := self._previous / path.relative_to(self.path)).is_file():
                path.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(old, path)

    def _go_back(self) -> None:
        if self.is_interrupted:
            delete_tree(self.path)
            self._previous.rename(self.path)
            sync_to_disk(self.path.parent)

    def _commit(self) -> None:
        sync_to_disk(*(path for path in self.path.rglob("*") if path.is_file() or path.is_dir()), self.path)
        if any(self._previous.iterdir()):
            kept = self._disk.retire(f"{self._name}.previous")
            _log.warning("the previous data of this k3s server is kept in %s", kept)
        else:
            self._previous.rmdir()
            sync_to_disk(self.path.parent)


async def recover(disk: Disk, supervisor: Supervisor) -> None:
    """Undo an interrupted replacement of the installed server's directory, if there is one. Raises EngineError."""
    state = await finish_in_thread(disk.state)
    server = ServerDirectory(disk, state.data_directory)
    if state.data_directory and server.is_interrupted:
        if state.service:
            await supervisor.stop(state.service)
        await finish_in_thread(server.recover)
