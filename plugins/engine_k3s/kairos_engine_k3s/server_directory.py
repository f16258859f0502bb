"""The directory in which a k3s server keeps its datastore and keys, and how it is replaced safely.

During a replacement the old content is set aside. Until its end, the new content is incomplete and no client has used
it, so going back loses nothing.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from kairos_core.system.files import is_present
from kairos_engine_k3s.packaged_manifests import remove_packaged_manifests
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.host.data_directory import DataDirectory
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

# The database files below the server's directory.
SQLITE = "db/state.db"
ETCD = "db/etcd/member/snap/db"

OWN = ("cred", "db", "db/etcd", "db/etcd/member", "db/etcd/member/snap", "db/etcd/member/wal", "tls", "tls/etcd")
"""The directories below it that have the cluster's data and keys. Each may be a mount point or a link."""

_USERS = ("manifests", "static")
"""The directories into which users put manifests and charts. k3s writes its own files there at each start."""

_log = logging.getLogger(__name__)


class ServerDirectory:
    """The directory `server` in k3s' data directory. Stop k3s before changing it.

    `snapshots` is the value of `--etcd-snapshot-dir`. k3s does not create that directory, so a replacement keeps it.
    """

    def __init__(self, disk: Disk, data_directory: str, snapshots: str = "") -> None:
        self.disk = disk
        self._data_directory = data_directory
        self.path = disk.path(f"{data_directory}/server")
        # k3s resolves a relative path in this directory.
        kept = [disk.path(name) if name.startswith("/") else self.path / name for name in (*_USERS, snapshots)]
        self.content = DataDirectory(self.path, OWN, kept)

    @property
    def kind(self) -> str | None:
        """The type of datastore on the disk (etcd or SQLite), or None. If both exist, etcd wins, as in k3s."""
        return next((kind for kind, name in (("etcd", ETCD), ("sqlite", SQLITE)) if is_present(self.path / name)), None)

    @property
    def is_interrupted(self) -> bool:
        """True if a replacement of the k3s server directory has begun, and was neither finished nor undone."""
        return self.content.is_being_replaced

    @asynccontextmanager
    async def replacement(self, needed: Sequence[str] = ()) -> AsyncIterator[None]:
        """Empty the server directory, except for the user's directories and the `needed` files.

        Those are the user's, such as an audit policy, which k3s' hardening guide puts into this directory.

        If the `with` block fails, the old content is put back.

        Otherwise it is kept under another name. Raises OSError, EngineError.
        """
        try:
            await finish_in_thread(self._begin, needed)
            yield
            kept = await finish_in_thread(self.content.end_replacement)
        except BaseException:
            await finish_in_thread(self.content.undo_replacement)
            raise
        if kept:
            _log.warning("the previous data of this k3s server is kept in %s", ", ".join(map(str, kept)))

    def recover(self) -> None:
        """Restore the old server directory if a crash has interrupted its replacement. Raises EngineError."""
        with datastore_errors(f"put the previous content of {self.path} back"):
            # Someone may have started k3s with the new data by hand.
            if self.content.has_new_data and (kept := self.content.retire()):
                _log.warning("a restore or conversion was interrupted, and is undone; its files are in %s", kept[0])
            self.content.undo_replacement()

    def _begin(self, needed: Sequence[str]) -> None:
        self.content.begin_replacement()
        remove_packaged_manifests(self.disk, self._data_directory)  # the new data may be from an older k3s
        for path in map(self.disk.path, needed):
            if (
                path.is_relative_to(self.path)
                and not is_present(path)
                and (old := self.content.previous(path)).is_file()
            ):
                path.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(old, path)


async def recover(disk: Disk, supervisor: Supervisor) -> None:
    """Undo an interrupted replacement of the installed server's directory, if there is one. Raises EngineError."""
    state = await finish_in_thread(disk.state)
    server = ServerDirectory(disk, state.data_directory)
    if state.data_directory and server.is_interrupted:
        if state.service:
            await supervisor.stop(state.service)
        await finish_in_thread(server.recover)
