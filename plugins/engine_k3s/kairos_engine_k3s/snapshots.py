"""Defines the contents of a k3s snapshot, and saves and restores its data.

Source: docs.k3s.io, datastore/backup-restore and cli/etcd-snapshot; k3s-io/k3s pkg/daemons/config/types.go.
"""

from __future__ import annotations

import asyncio
import os
import re
import sqlite3
import time
import zipfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing, closing
from dataclasses import replace
from pathlib import Path
from secrets import token_hex

from kairos_core import EngineError
from kairos_core.system.files import is_present
from kairos_engine_k3s.arguments import SNAPSHOT_ALIASES, as_in_config
from kairos_engine_k3s.configuration import configured_keys
from kairos_engine_k3s.encryption import prevent_own_key
from kairos_engine_k3s.isolated import IsolatedServer
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.server_directory import ETCD, SQLITE, ServerDirectory
from kairos_engine_k3s.settings import ServerSettings
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.grpc import parts, stream, tls_context
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.host.data_directory import move_content
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.supervisor import run_program

TIMEOUT = 900.0
"""Seconds for k3s to save, restore or convert a datastore. Gigabytes on a memory card take minutes."""

ETCD_PORT = 2379

LATE_START = 15.0
"""Seconds for which a snapshot may still appear after its command has given up. k3s cancels one that is incomplete."""

POLL = 1.0
"""Seconds between two looks for it."""

REQUIRED = ("token", *(f"tls/{name}-ca.{part}" for name in ("server", "client") for part in ("crt", "key")))
OPTIONAL = (
    *(f"tls/{name}-ca.{part}" for name in ("request-header", "etcd/server", "etcd/peer") for part in ("crt", "key")),
    *("tls/service.key", "cred/passwd", "cred/ipsec.psk", "cred/encryption-config.json", "cred/encryption-state.json"),
)
"""The files below the server's directory that k3s cannot create again. It issues all other certificates itself."""

NEW_ETCD = ("--cluster-init", "--server=")
"""The flags that start an etcd with one member. With a `--server` among its settings, k3s would join, or refuse."""

_GAVE_UP = re.compile(r"context deadline exceeded|Client\.Timeout")
_REFUSED = re.compile(r"Unauthorized|not authorized")
_AFTER_ROTATION = "After `k3s token rotate`, k3s knows the new token only from its next start: kairos engine restart"
_ETCD_CLIENT = ("server-ca.crt", "client.crt", "client.key")
_ETCD_DIRECTORY = "db/etcd"
_RESET_DONE = "restart without --cluster-reset"


async def save_etcd(files: SnapshotFiles, program: str, server: ServerDirectory, port: int, scratch: Path) -> None:
    """Add a snapshot of the running etcd. `scratch` is for temporary files. Raises EngineError, OSError.

    etcd is asked directly if k3s gives up on a large snapshot, or refuses because the token was rotated.
    """
    name = f"kairos-{token_hex(4)}"
    flags: tuple[str, ...] = (
        f"--data-dir={server.path.parent}",
        f"--etcd-snapshot-dir={scratch}",
        f"--name={name}",
        "--etcd-s3=false",
    )
    # The command also reads the default config.yaml. With a `log` there, it would print no error.
    flags += (f"--etcd-server=https://127.0.0.1:{port}", "--alsologtostderr")
    flags = as_in_config(flags, configured_keys(server.disk, ServerSettings()), SNAPSHOT_ALIASES)

    def find() -> list[Path]:
        return list(scratch.glob(f"{name}-*"))

    await finish_in_thread(scratch.mkdir, mode=0o700)
    try:
        await run_program(program, "etcd-snapshot", "save", *flags, timeout=TIMEOUT)
    except EngineError as error:
        is_refused = bool(_REFUSED.search(str(error)))
        if not (is_refused or _GAVE_UP.search(str(error))):
            raise
        if is_refused or not await _is_saved_late(find):
            client = [server.path / "tls/etcd" / each for each in _ETCD_CLIENT]
            try:
                await download_etcd(client, scratch / f"{name}-direct")
            except OSError as failure:
                advice = f" {_AFTER_ROTATION}" if is_refused else ""
                reason = f"etcd sends no snapshot either: {str(failure) or 'no answer'}"
                raise EngineError(f"{str(error).rstrip('.')}. {reason}.{advice}") from None
    await finish_in_thread(_collect, files, scratch, await asyncio.to_thread(find))


async def download_etcd(credentials: Sequence[Path], target: Path, port: int = ETCD_PORT) -> None:
    """Take a snapshot without k3s, which is not yet verified. Raises OSError.

    Source: etcd-io/etcd, api/etcdserverpb/rpc.proto.
    """
    context = await asyncio.to_thread(tls_context, credentials)
    answers = stream(port, context, "/etcdserverpb.Maintenance/Snapshot", b"")
    with await asyncio.to_thread(target.open, "wb") as file:
        async with asyncio.timeout(TIMEOUT), aclosing(answers):
            async for answer in answers:
                await finish_in_thread(file.writelines, parts(answer, 3))


async def _is_saved_late(find: Callable[[], list[Path]]) -> bool:
    """Wait for a snapshot whose command has given up, which it does after two minutes (pkg/cli/etcdsnapshot).

    etcd writes NAME.part, and then renames it. k3s may then write NAME.zip, and deletes NAME at the end.
    """
    began = time.monotonic()
    before: list[Path] = []
    while (waited := time.monotonic() - began) < TIMEOUT:
        found = await asyncio.to_thread(find)
        if len(found) == 1 and found == before and found[0].suffix != ".part":
            return True
        if not found and waited > LATE_START:
            break
        before = found
        await asyncio.sleep(POLL)
    return False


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


def _collect(files: SnapshotFiles, scratch: Path, found: Iterable[Path]) -> None:
    saved = next(iter(found), None)
    if saved is None:
        raise EngineError("k3s reported success, but saved no etcd snapshot. See: kairos engine logs")
    if saved.suffix == ".zip":  # with etcd-snapshot-compress
        try:
            with zipfile.ZipFile(saved) as archive:
                saved = Path(archive.extract(archive.infolist()[0], scratch))
        except zipfile.BadZipFile, IndexError:
            raise ValueError("k3s wrote a damaged archive") from None
    files.add_etcd_snapshot(saved)
    delete_tree(scratch)
    delete_tree(scratch.with_name(".metadata"), ignore_errors=True)  # k3s may write this beside the directory
