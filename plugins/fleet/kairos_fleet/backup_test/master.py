"""Tests a backup on a master."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from kairos_core import Engine, EngineError, EngineState, Snapshot
from kairos_core.interfaces.backup_test import BackupTest
from kairos_fleet.backup.packing import unpack
from kairos_fleet.backup_test.sandbox import NamespaceSandbox
from kairos_fleet.definition.master_settings import Table
from kairos_fleet.definition.named_files import SOCKET, NamedFile, is_of_the_system, put_back
from kairos_fleet.definition.restoring import read_backup
from kairos_fleet.fleet import Fleet
from kairos_sdk.blobs.store import spare_space
from kairos_sdk.datastore.compatibility import check_restorable
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.errors import OperationError
from kairos_sdk.host.heavy_work import HeavyWork
from kairos_sdk.host.memory_usage import available_memory
from kairos_sdk.text import clean, format_size

MEMORY = 600_000_000
"""Bytes of memory that a test needs for the API server, whatever the size of the data."""

DISK = 600_000_000
"""Bytes of disk that a test needs for programs and etcd's logs, whatever the size of the data."""

COPIES = 4
"""Copies of the data that are on the disk at the same time."""

LONGEST = 3600.0
"""Seconds after which a test is abandoned."""

MAX_KINDS = 100
"""The kinds of objects whose counts fit into the answer, which is a ledger entry."""


async def run_backup_test(fleet: Fleet, file: Path, key: str, directory: Path, *, has_no_objects: bool = False) -> str:
    """Test a backup's file, and return the result in JSON. Raises KairosError, OSError.

    The backup is unpacked into `directory`. The caller deletes its parent, which also has the sandbox's files.
    No API server starts for a backup that `has_no_objects`, because it would connect to the live database.
    """
    host = fleet.host
    scratch = directory.parent
    test, upgrader = (host.engine.backup_test(), host.engine.upgrader()) if host.engine else (None, None)
    if host.cluster is None or host.me.peer not in host.cluster.masters or host.engine_state is not EngineState.READY:
        raise OperationError("it is not a master that is ready. See: kairos status")
    if has_no_objects:
        return await _check_files(fleet, file, key, directory)
    if test is None:
        raise OperationError("its Kubernetes engine cannot test backups. Check the files instead: kairos backup verify")
    work = HeavyWork("the test", MEMORY, "the master")
    fleet.blobs.heavy_work.add(work)
    async with work.reserve():
        require_resources(scratch, 0, host.engine)
        snapshot = await unpack(file, key, directory, room=max(0, spare_space(scratch, host.engine) - DISK))
        if snapshot.is_external:  # there is nothing that a test could start
            raise OperationError(
                "the objects are in an external database. To check the rest, run: kairos backup verify"
            )
        size = sum(path.stat().st_size for path in directory.iterdir())  # noqa: ASYNC240
        require_resources(scratch, size, host.engine)
        if upgrader is not None:
            _require_version(snapshot, upgrader.engine, await upgrader.installed())
        try:
            async with asyncio.timeout(LONGEST):
                result = await _restore_and_read(fleet, test, directory, snapshot, work)
        except TimeoutError:
            raise OperationError(f"the test did not finish within {LONGEST / 60:.0f} minutes") from None
        except ValueError as error:
            raise OperationError(str(error)) from None
    if result["uid"] != snapshot.cluster_uid:
        raise OperationError("the API server has started with an empty cluster, not with the backup's data")
    if fleet.definitions.current().uid in ("", snapshot.cluster_uid):
        await fleet.backups.note_passed_test()
    counts = result["counts"]
    shown = sorted(filter(counts.get, counts), key=lambda name: ("." in name, -counts[name]))[:MAX_KINDS]
    summary = {"objects": sum(counts.values()), "kinds": len(counts), "skipped": [*map(clean, result["skipped"][:20])]}
    return json.dumps(summary | {"counts": {clean(name): counts[name] for name in shown}})


async def _check_files(fleet: Fleet, file: Path, key: str, directory: Path) -> str:
    snapshot = await unpack(file, key, directory, room=max(0, spare_space(directory.parent, fleet.host.engine)))
    await SnapshotFiles.verified(directory, snapshot)
    await asyncio.to_thread(read_backup, directory)
    if fleet.definitions.current().uid in ("", snapshot.cluster_uid):
        await fleet.backups.note_passed_test()
    return json.dumps({"objects": 0, "kinds": 0, "skipped": [], "counts": {}})


def require_resources(scratch: Path, size: int, engine: Engine | None = None) -> None:
    """Raise OperationError unless a test of `size` unpacked bytes leaves the running cluster its memory and disk."""
    needed = MEMORY + size
    available = available_memory()
    if available is not None and available < needed:
        raise OperationError(
            f"the test was not started: it needs {format_size(needed)} of memory, and {format_size(available)} are "
            "available. Free some memory, or use another master with --on"
        )
    if (missing := DISK + (COPIES - 1) * size - spare_space(scratch, engine)) > 0:
        raise OperationError(f"the test was not started: it needs {format_size(missing)} more on the disk of {scratch}")


def _require_version(snapshot: Snapshot, engine: str, installed: str | None) -> None:
    try:
        check_restorable(snapshot, engine, installed)
    except EngineError:
        raise OperationError(
            f"the test was not started: the master's {engine} {installed} cannot read a backup of {snapshot.engine} "
            f"{snapshot.version}. Test a new backup: kairos backup create"
        ) from None


async def _restore_and_read(
    fleet: Fleet, test: BackupTest, directory: Path, snapshot: Snapshot, work: HeavyWork
) -> dict[str, Any]:
    masters = fleet.definitions.observer.master_settings
    backup = await asyncio.to_thread(read_backup, directory)
    if sockets := [path for path, reason in backup.omitted.items() if reason == SOCKET]:
        raise OperationError(f"the test was not started: its API server could not reach the socket {sockets[0]}")
    table = await asyncio.to_thread(masters.effective) if backup.master_settings is None else backup.master_settings
    sandbox = NamespaceSandbox(directory.parent, work)
    try:
        for path in (str(fleet.host.state_directory), *(await asyncio.to_thread(masters.files)).contents):
            sandbox.path(path)
        await finish_in_thread(_provide_files, sandbox, table, backup.files, directory)
        settings = {name: each.value for name, each in table.items()}
        kubeconfig = await test.start(sandbox, (directory, snapshot), fleet.host.master_plan, settings)
        return await sandbox.read_cluster(kubeconfig)
    finally:
        await sandbox.close()


def _provide_files(sandbox: NamespaceSandbox, table: Table, files: Sequence[NamedFile], directory: Path) -> None:
    for file in files:
        put_back(file, directory, sandbox.path(file.path))
    for name, path in ((name, path) for name, each in table.items() for path in each.files):
        if is_of_the_system(path):
            if Path(path).is_file():
                sandbox.path(path).parent.mkdir(parents=True, exist_ok=True)
                sandbox.path(path).write_bytes(Path(path).read_bytes())
        elif not sandbox.path(path).exists():
            raise OperationError(
                f"the backup lacks {path}, which the setting {name} names. Make sure that the master has this file, "
                "then run: kairos backup create"
            )
