"""Reads the cluster's definition from an unpacked backup, and puts its files back. `backups` has written them."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_fleet.definition.backups import DEFINITION
from kairos_fleet.definition.master_settings import MasterSettings, Table, decode
from kairos_fleet.definition.named_files import NamedFile, changes, put_back, read_list
from kairos_fleet.staging import data_directory
from kairos_sdk.errors import OperationError


@dataclass(frozen=True, slots=True)
class Staged:
    """The parts of a backup that a master needs before the restore. A backup may have no `master_settings`.

    `version` is the Kubernetes to install first, if any, and `kubernetes` the one that wrote the backup.
    """

    master_settings: Table | None = None
    version: str = ""
    kubernetes: str = ""
    directory: Path = field(default=Path())
    files: Sequence[NamedFile] = ()
    omitted: Mapping[str, str] = field(default_factory=dict)


def read_backup(directory: Path) -> Staged:
    """Read the definition in an unpacked backup. Blocks. Raises OperationError."""
    content = read_content(directory)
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


def check_settings(masters: MasterSettings, backup: Staged) -> None:
    """Raise KairosError if this machine cannot take over the shared settings and files of a backup. Blocks."""
    _changes(masters, backup)
    if backup.master_settings is not None:
        masters.check(backup.master_settings, {each.path for each in backup.files}, may_move=True)


def read_content(directory: Path) -> dict[str, Any]:
    """Return the JSON of the definition in an unpacked backup, which is empty if it has none. Raises OperationError."""
    try:
        return dict(json.loads((directory / DEFINITION).read_bytes()))
    except FileNotFoundError:
        return {}
    except OSError, ValueError, TypeError:
        raise OperationError(
            "the definition in the backup is damaged. Use another backup: kairos backup list"
        ) from None
