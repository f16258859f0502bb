"""Prepares a machine to be the master of a backup: checks the definition in it, and fetches its Kubernetes."""

from __future__ import annotations

import asyncio
import json
import logging
import platform
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core import KairosError, Snapshot, check_restorable
from kairos_fleet.blobs.store import Blob
from kairos_fleet.definition.backups import DEFINITION, SETTINGS_FILE
from kairos_fleet.definition.master_settings import Table, decode
from kairos_fleet.definition.record import KUBERNETES
from kairos_fleet.errors import FleetError
from kairos_fleet.files import file_digest, write_file
from kairos_fleet.kubernetes.target import Target, architecture_of
from kairos_fleet.restore.staging import data_directory

if TYPE_CHECKING:
    from kairos_fleet.fleet import Fleet

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Staged:
    """The parts of a backup that a master needs before the restore. An older backup has no `master_settings`."""

    master_settings: Table | None = None
    version: str = ""


async def prepare_restore(fleet: Fleet, directory: Path, snapshot: Snapshot, release: Target | None) -> str:
    """Check that this machine can be the master of an unpacked backup, and fetch the Kubernetes release for it.

    Nothing that runs is changed. Return the version that this machine will run, which is the installed one if it
    cannot get `release`. Raises KairosError, OSError.
    """
    host, content = fleet.host, await asyncio.to_thread(_read, directory)
    datastore = host.engine.datastore() if host.engine else None
    assert host.engine is not None
    assert datastore is not None
    if (theirs := decode(content.get("master_settings"))) is not None:
        await asyncio.to_thread(fleet.definitions.observer.master_settings.check, theirs)
    if (file := directory / SETTINGS_FILE).exists():  # the operator encrypts these settings for the new machines
        await fleet.blobs.store.add(Blob(file_digest(file), file.stat().st_size), file)
    upgrader = host.engine.upgrader()
    version = installed = (await upgrader.installed() if upgrader else None) or ""
    if upgrader and release and release.version != installed and KUBERNETES in fleet.settings.accepts:
        check_restorable(snapshot, upgrader.engine, release.version)
        try:
            await upgrader.stage(release.version, await _fetch(fleet, release))
            version = release.version
        except KairosError as error:
            logger.warning("cannot get Kubernetes %s for the restore: %s", release.version, error)
    if version != installed:  # the engine compares the backup with the version that is still installed
        snapshot = replace(snapshot, version=installed or version)
    await datastore.check(snapshot, host.master_plan, await asyncio.to_thread(_size, directory))
    content["version"] = version if version != installed else ""
    await asyncio.to_thread(write_file, directory / DEFINITION, json.dumps(content).encode())
    return version


def read_staged(state_directory: Path, origin: str) -> Staged | None:
    """Return what `prepare_restore` has left for the restore with this ID, or None if that is not on this machine."""
    if not origin or not (directory := data_directory(state_directory, origin)).is_dir():
        return None
    content = _read(directory)
    return Staged(decode(content.get("master_settings")), str(content.get("version", "")))


async def _fetch(fleet: Fleet, release: Target) -> dict[str, Path]:
    """Fetch the files of a release, if a member has them. Otherwise this machine may have kept its own copy."""
    peers, blobs = (
        [each.peer for each in fleet.host.members() if each.alive],
        release.files.get(architecture_of(platform.machine()), {}),
    )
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
