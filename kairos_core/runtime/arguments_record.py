"""Saves the Kubernetes arguments that last worked on this machine, and the arguments that failed."""

from __future__ import annotations

import hashlib
import json
import logging
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from kairos_core.host.damaged_files import read_json
from kairos_core.host.files import write_whole
from kairos_core.settings import SecretStr

logger = logging.getLogger(__name__)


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
    except (OSError, ValueError, TypeError, KeyError):
        return None


def _write(file: Path, value: object) -> None:
    try:
        if value is None:
            file.unlink(missing_ok=True)
        else:
            write_whole(file, json.dumps(value).encode())
    except OSError as error:
        logger.warning("cannot write %s: %s", file, error.strerror)
