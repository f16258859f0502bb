"""Defines the contents of a k3s snapshot, and saves and restores its data.

Source: docs.k3s.io, datastore/backup-restore and cli/etcd-snapshot; k3s-io/k3s pkg/daemons/config/types.go.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import zipfile
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from secrets import token_hex

from kairos_core import API_PORT, EngineError
from kairos_engine_k3s.isolated import IsolatedServer
from kairos_engine_k3s.server_directory import ETCD, SQLITE
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.supervisor import run_program

TIMEOUT = 900.0
"""Seconds for k3s to save, restore or convert a datastore. Gigabytes on a memory card take minutes."""

REQUIRED = ("token", *(f"tls/{name}-ca.{part}" for name in ("server", "client") for part in ("crt", "key")))
OPTIONAL = (
    *(f"tls/{name}-ca.{part}" for name in ("request-header", "etcd/server", "etcd/peer") for part in ("crt", "key")),
    *("tls/service.key", "cred/passwd", "cred/ipsec.psk", "cred/encryption-config.json", "cred/encryption-state.json"),
)
"""The files below the server's directory that k3s cannot create again. It issues all other certificates itself."""

NEW_ETCD = ("--cluster-init", "--server=")
"""The flags that start an etcd with one member. With a `--server` among its settings, k3s would join, or refuse."""

_RESET_DONE = "restart without --cluster-reset"


async def save_etcd(  # noqa: PLR0913 - a released signature
    files: SnapshotFiles, program: str, server: Path, port: int, scratch: Path, *, own: Path | None = None
) -> None:
    """Add a snapshot of the running etcd. `scratch` is for temporary files. Raises EngineError, OSError.

    With `--etcd-snapshot-restrictions`, k3s saves into its default directory instead, or into the user's (`own`).
    """
    name = f"kairos-{token_hex(4)}"
    command = [program, "etcd-snapshot", "save"]
    usage = (await run_program(*command, "--help"))[1]
    # The command also reads config.yaml, and refuses to get a flag by both of its names. 2021 had only the short ones.
    directory, s3 = ("etcd-snapshot-dir", "etcd-s3") if "--etcd-snapshot-dir" in usage else ("dir", "s3")
    command += [f"--data-dir={server.parent}", f"--{directory}={scratch}", f"--name={name}", f"--{s3}=false"]
    # Since 2024 this command asks the running server, and older releases reject the flag for its address.
    if port != API_PORT and "--etcd-server" in usage:
        command.append(f"--etcd-server=https://127.0.0.1:{port}")
    await finish_in_thread(scratch.mkdir, mode=0o700)
    await run_program(*command, timeout=TIMEOUT)
    places = (scratch, own or server / "db/snapshots")
    await finish_in_thread(_collect, files, scratch, (path for place in places for path in place.glob(f"{name}-*")))


async def fill_server(files: SnapshotFiles, server: Path, k3s: IsolatedServer) -> None:
    """Write a snapshot into an empty server directory. Raises EngineError, OSError, ValueError."""
    for path in await finish_in_thread(files.export_keys, server, (*REQUIRED, *OPTIONAL)):
        os.utime(path, (0, 0))  # k3s exits if a file differs from its copy in the datastore and is newer (k3s#4910)
    if files.kind == "sqlite":
        await files.export_data(server / SQLITE)
    elif files.kind == "etcd":
        await reset_etcd(files, server, k3s)


async def reset_etcd(files: SnapshotFiles, server: Path, k3s: IsolatedServer) -> None:
    """Restore a snapshot into a new etcd cluster whose only member is this server.

    Raises EngineError, OSError, ValueError.
    """
    copy = server / "restored-snapshot"
    await files.export_data(copy)
    # With --etcd-s3 among its settings, k3s would look for the file in the bucket.
    flags = (*NEW_ETCD, "--cluster-reset", f"--cluster-reset-restore-path={copy}", "--etcd-s3=false")
    log = await k3s.run_to_end(*flags, timeout=TIMEOUT)
    if _RESET_DONE not in log or not (server / ETCD).exists():  # the exit code differs between releases
        raise k3s.failure("k3s could not restore the etcd snapshot")
    copy.unlink()


def delete_expiring_keys(database: Path) -> None:
    """Delete the keys with a lifetime (Events) from SQLite, since a conversion drops it. Raises ValueError."""
    try:
        with closing(sqlite3.connect(database)) as connection, connection:
            connection.execute("DELETE FROM kine WHERE name IN (SELECT name FROM kine WHERE lease > 0)")
    except sqlite3.Error as error:
        raise ValueError(f"SQLite reports: {error}") from None


def _collect(files: SnapshotFiles, scratch: Path, found: Iterable[Path]) -> None:
    saved = next(iter(found), None)
    if saved is None:
        raise EngineError("k3s reported success, but saved no etcd snapshot. See: kairos engine logs")
    saved = Path(shutil.move(saved, scratch / saved.name))  # noqa: TID251 - one file
    if saved.suffix == ".zip":  # with etcd-snapshot-compress
        try:
            with zipfile.ZipFile(saved) as archive:
                saved = Path(archive.extract(archive.infolist()[0], scratch))
        except (zipfile.BadZipFile, IndexError):
            raise ValueError("k3s wrote a damaged archive") from None
    files.add_etcd_snapshot(saved)
    delete_tree(scratch)
    delete_tree(scratch.with_name(".metadata"), ignore_errors=True)  # k3s may write this beside the directory
