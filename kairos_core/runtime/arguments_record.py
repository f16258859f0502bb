"""Saves the Kubernetes arguments that last worked on this machine, and the arguments that failed."""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from kairos_core.config.machine_files import MachineFile, last_by_path
from kairos_core.host.damaged_files import read_json
from kairos_core.host.files import write_whole
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)

_BEFORE_FILES = "\0files"


@dataclass(frozen=True, slots=True)
class Working:
    """The Kubernetes arguments with which this node last became ready.

    `setup` identifies the node's role, the boot and the network interface at that time.
    """

    arguments: SecretStr
    is_master: bool
    setup: str


@dataclass(frozen=True, slots=True)
class Rejected:
    """The hash of the arguments with which Kubernetes failed to start, and the error message."""

    digest: str
    error: str


def with_files(arguments: SecretStr, files: Sequence[MachineFile]) -> SecretStr:
    """Add the files of `p2p.files` to an engine's arguments, so that they are saved and taken back together."""
    if not files:
        return arguments
    entries = [[each.path, each.text, each.source, each.permissions] for each in last_by_path(files).values()]
    return SecretStr(f"{arguments.get_secret_value()}{_BEFORE_FILES}{json.dumps(entries)}")


def split_files(arguments: SecretStr) -> tuple[SecretStr, tuple[MachineFile, ...]]:
    """Return the engine's arguments and the files in a result of `with_files`."""
    own, _, entries = arguments.get_secret_value().partition(_BEFORE_FILES)
    files = tuple(
        MachineFile(path=path, content=None if source else SecretStr(text), source=source, permissions=permissions)
        for path, text, source, permissions in json.loads(entries or "[]")
    )
    return SecretStr(own), files


def digest_of(arguments: SecretStr) -> str:
    """Return the SHA-256 of engine arguments."""
    return hashlib.sha256(arguments.get_secret_value().encode()).hexdigest()


class ArgumentsRecord:
    """Stores the working and the failed Kubernetes arguments in two files. Blocks. File errors are never raised."""

    def __init__(self, state: Path) -> None:
        self._working_file = state / "working-arguments.json"
        self.rejected_file = state / "rejected-arguments.json"
        self.working: Working | None = None
        self.rejected: Rejected | None = None

    def load(self) -> None:
        """Read the working and the rejected Kubernetes arguments from their files."""
        if saved := _read(self._working_file, arguments=str, is_master=bool, setup=str):
            self.working = Working(SecretStr(saved["arguments"]), saved["is_master"], saved["setup"])
        if saved := _read(self.rejected_file, digest=str, error=str):
            self.rejected = Rejected(saved["digest"], saved["error"])

    def save_working(self, working: Working | None) -> None:
        """Save the arguments with which Kubernetes has started. None deletes the file."""
        self.working = working
        _write(self._working_file, working and {**asdict(working), "arguments": working.arguments.get_secret_value()})

    def save_rejected(self, rejected: Rejected | None) -> None:
        """Save the hash of the arguments with which Kubernetes failed to start. None deletes the file."""
        self.rejected = rejected
        _write(self.rejected_file, rejected and asdict(rejected))


def _read(file: Path, **fields: type) -> Any:
    try:
        saved = read_json(file)
        return saved if all(isinstance(saved[name], kind) for name, kind in fields.items()) else None
    except OSError, ValueError, TypeError, KeyError:
        return None


def _write(file: Path, value: object) -> None:
    try:
        if value is None:
            file.unlink(missing_ok=True)
        else:
            write_whole(file, json.dumps(value).encode())
    except OSError as error:
        logger.warning("cannot write %s: %s", file, error.strerror)
