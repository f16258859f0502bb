"""Defines the contents of a k3s snapshot, and saves and restores its data.

Source: docs.k3s.io, datastore/backup-restore and cli/etcd-snapshot; k3s-io/k3s pkg/daemons/config/types.go.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from kairos_core.system.files import is_present
from kairos_engine_k3s.certificates import etcd_client_files
from kairos_engine_k3s.encryption import prevent_own_key
from kairos_engine_k3s.isolated import IsolatedServer
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.server_directory import ETCD, SQLITE, ServerDirectory
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.host.data_directory import move_content
from kairos_sdk.host.trees import delete_tree

TIMEOUT = 900.0
"""Seconds for k3s to restore or convert a datastore. Gigabytes on a memory card take minutes."""

REQUIRED = ("token", *(f"tls/{name}-ca.{part}" for name in ("server", "client") for part in ("crt", "key")))
OPTIONAL = (
    *(f"tls/{name}-ca.{part}" for name in ("request-header", "etcd/server", "etcd/peer") for part in ("crt", "key")),
    *("tls/service.key", "cred/passwd", "cred/ipsec.psk", "cred/encryption-config.json", "cred/encryption-state.json"),
)
"""The files below the server's directory that k3s cannot create again. It issues all other certificates itself."""

NEW_ETCD = ("--cluster-init", "--server=")
"""The flags that start an etcd with one member. With a `--server` among its settings, k3s would join, or refuse."""

_ETCD_DIRECTORY = "db/etcd"
_RESET_DONE = "restart without --cluster-reset"


async def save_data(files: SnapshotFiles, server: ServerDirectory, launch: Launch) -> None:
    """Add the data of a running server's SQLite or etcd. Raises OSError, ValueError.

    `k3s etcd-snapshot save` gets the same file from etcd. But it obeys the user's flags for snapshots, gives up after
    two minutes, and fails between a rotation of the token and the next start.
    """
    if files.kind == "sqlite":
        await files.add_database(server.path / SQLITE)
    else:
        authority, certificate, key = etcd_client_files(server.path)
        await files.add_running_etcd(authority, certificate, key, port=launch.etcd_port)


async def fill_server(files: SnapshotFiles, server: ServerDirectory, k3s: IsolatedServer, launch: Launch) -> None:
    """Write a snapshot into an empty server directory. Raises EngineError, OSError, ValueError."""
    await finish_in_thread(_export_keys, files, server.path)
    await finish_in_thread(prevent_own_key, server.disk, launch)  # the snapshot may be older than the flag
    if files.kind == "sqlite":
        await files.export_data(server.path / SQLITE)
    elif files.kind == "etcd":
        await reset_etcd(files, server, k3s)


async def reset_etcd(files: SnapshotFiles, server: ServerDirectory, k3s: IsolatedServer) -> None:
    """Restore a snapshot into a new etcd cluster whose only member is this server.

    Raises EngineError, OSError, ValueError.
    """
    if await finish_in_thread(server.content.is_plain, _ETCD_DIRECTORY):
        await _reset(files, server.path, k3s)
        return
    # k3s renames etcd's directory (pkg/etcd/etcd.go, Restore), so it gets another one on the same disk.
    data = server.path / _ETCD_DIRECTORY / "kairos-restore"
    await finish_in_thread(data.mkdir, mode=0o700)
    await finish_in_thread(_export_keys, files, data / "server")
    programs = {"K3S_DATA_DIR": str(server.path.parent)}  # k3s unpacks them there (cmd/k3s/main.go, findDataDir)
    elsewhere = replace(k3s, environment={**k3s.environment, **programs})
    await _reset(files, data / "server", elsewhere, f"--data-dir={data}")
    await finish_in_thread(move_content, data / "server" / _ETCD_DIRECTORY, server.path / _ETCD_DIRECTORY)
    await finish_in_thread(delete_tree, data)


async def _reset(files: SnapshotFiles, server: Path, k3s: IsolatedServer, *flags: str) -> None:
    copy = server / "restored-snapshot"
    await files.export_data(copy)
    # With --etcd-s3 among its settings, k3s would look for the file in the bucket.
    flags += (*NEW_ETCD, "--cluster-reset", f"--cluster-reset-restore-path={copy}", "--etcd-s3=false")
    log = await k3s.run_to_end(*flags, timeout=TIMEOUT)
    if _RESET_DONE not in log or not is_present(server / ETCD):  # the exit code differs between releases
        raise k3s.failure("k3s could not restore the etcd snapshot")
    copy.unlink()


def _export_keys(files: SnapshotFiles, server: Path) -> None:
    for path in files.export_keys(server, (*REQUIRED, *OPTIONAL)):
        os.utime(path, (0, 0))  # k3s exits if a file differs from its copy in the datastore and is newer (k3s#4910)


def delete_expiring_keys(database: Path) -> None:
    """Delete the keys with a lifetime (Events) from SQLite, since a conversion drops it. Raises ValueError."""
    try:
        with closing(sqlite3.connect(database)) as connection, connection:
            connection.execute("DELETE FROM kine WHERE name IN (SELECT name FROM kine WHERE lease > 0)")
    except sqlite3.Error as error:
        raise ValueError(f"SQLite reports: {error}") from None
