"""Prepares a machine to be the master of a backup: checks the definition in it, and fetches its Kubernetes."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import platform
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from kairos_core import EngineError, KairosError, Snapshot
from kairos_fleet.definition.backups import DEFINITION, SETTINGS_FILE
from kairos_fleet.definition.kubernetes_target import Target, architecture_of
from kairos_fleet.definition.master_settings import MasterSettings, Table, decode
from kairos_fleet.definition.named_files import NamedFile, changes, put_back, read_list
from kairos_fleet.definition.record import KUBERNETES
from kairos_fleet.errors import FleetError
from kairos_fleet.files import file_digest, write_file
from kairos_fleet.fleet import Fleet
from kairos_fleet.restore_requests import NEEDS_RELEASE
from kairos_fleet.staging import data_directory
from kairos_sdk.blobs.store import Blob
from kairos_sdk.datastore.compatibility import check_restorable

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Staged:
    """The parts of a backup that a master needs before the restore. An older backup has no `master_settings`.

    `version` is the Kubernetes to install first, if any, and `kubernetes` the one that wrote the backup.
    """

    master_settings: Table | None = None
    version: str = ""
    kubernetes: str = field(default="", kw_only=True)
    directory: Path = field(default=Path(), kw_only=True)
    files: Sequence[NamedFile] = field(default=(), kw_only=True)
    omitted: Mapping[str, str] = field(default_factory=dict, kw_only=True)


async def prepare_restore(fleet: Fleet, directory: Path, snapshot: Snapshot, release: Target | None) -> str:
    """Check that this machine can be the master of an unpacked backup, and fetch the Kubernetes release for it.

    Nothing that runs is changed. Return the version that this machine will run, which is the installed one if it
    cannot get `release`. Raises KairosError, OSError.
    """
    host = fleet.host
    masters = fleet.definitions.observer.master_settings
    assert host.engine is not None
    datastore = host.engine.datastore()
    upgrader = host.engine.upgrader()
    assert datastore is not None
    await asyncio.to_thread(_check_settings, masters, await asyncio.to_thread(read_backup, directory))
    if (file := directory / SETTINGS_FILE).exists():  # the operator encrypts these settings for the new machines
        await fleet.blobs.store.add(Blob(file_digest(file), file.stat().st_size), file)
    installed = (await upgrader.installed() if upgrader else None) or ""
    size = await asyncio.to_thread(_size, directory)
    misfit = None
    try:
        await datastore.check(snapshot, host.master_plan, size)
    except EngineError as error:
        if not (upgrader and host.operator and KUBERNETES in fleet.settings.accepts):
            raise
        other = await host.engine.installed() or snapshot.version
        await datastore.check(replace(snapshot, version=other), host.master_plan, size)
        misfit = error  # only the version is wrong
    version = ""
    if upgrader and release and (misfit or release.version != installed) and KUBERNETES in fleet.settings.accepts:
        check_restorable(snapshot, upgrader.engine, release.version)
        try:
            await upgrader.stage(release.version, await _fetch(fleet, release))
            version = release.version
        except KairosError as error:
            logger.warning("cannot get Kubernetes %s for the restore: %s", release.version, error)
            misfit = misfit and EngineError(f"{misfit} ({error})")
    if misfit and not version:
        raise FleetError(f"{NEEDS_RELEASE}: {misfit}")
    content = await asyncio.to_thread(_read, directory) | {"version": version, "kubernetes": snapshot.version}
    await asyncio.to_thread(write_file, directory / DEFINITION, json.dumps(content).encode())
    return version or installed


def read_backup(directory: Path) -> Staged:
    """Read the definition in an unpacked backup. Blocks. Raises FleetError."""
    content = _read(directory)
    omitted = content.get("omitted")
    return Staged(
        decode(content.get("master_settings")),
        str(content.get("version", "")),
        kubernetes=str(content.get("kubernetes", "")),
        directory=directory,
        files=read_list(content.get("files"), directory),
        omitted=omitted if isinstance(omitted, dict) else {},
    )


def read_staged(state_directory: Path, origin: str) -> Staged | None:
    """Return what `prepare_restore` has left for the restore with this ID, or None if that is not on this machine."""
    if not origin or not (directory := data_directory(state_directory, origin)).is_dir():
        return None
    return read_backup(directory)


def put_files_back(masters: MasterSettings, backup: Staged, *, replaces: bool) -> None:
    """Write the files that a backup's settings name. Without `replaces`, only missing ones. Raises KairosError."""
    for file in _changes(masters, backup, replaces=replaces):
        put_back(file, backup.directory, Path(file.path))


def _changes(masters: MasterSettings, backup: Staged, *, replaces: bool = True) -> list[NamedFile]:
    files = [each for each in backup.files if not masters.is_generated(each.path)]
    files = [each for each in files if replaces or not os.path.lexists(each.path)]
    return changes(files, backup.directory, masters.files().contents) if files else []


def _check_settings(masters: MasterSettings, backup: Staged) -> None:
    _changes(masters, backup)
    if backup.master_settings is not None:
        masters.check(backup.master_settings, {each.path for each in backup.files})


async def _fetch(fleet: Fleet, release: Target) -> dict[str, Path]:
    """Fetch the files of a release, if a member has them. Otherwise this machine may have kept its own copy."""
    peers = [each.peer for each in fleet.host.members() if each.alive]
    blobs = release.files.get(architecture_of(platform.machine()), {})
    with suppress(FleetError):
        return {name: await fleet.blobs.fetch(blob, peers) for name, blob in blobs.items()}
    return {}


def _size(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.iterdir())


def _read(directory: Path) -> dict[str, Any]:
    try:
        return dict(json.loads((directory / DEFINITION).read_bytes()))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError):
        raise FleetError("the definition in the backup is damaged. Use another backup: kairos backup list") from None
