"""What the first master remembers of the pods and the applications in a backup. The functions block.

The preparation of a restore reads them from the snapshot. Once the machines have stopped the pods that the backup
lacks, the master saves what it needs later. That file also shows that no more pods may be stopped.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self

from kairos_fleet.files import make_directory, write_file
from kairos_fleet.staging import data_directory
from kairos_sdk.datastore.stored_workloads import StoredWorkloads
from kairos_sdk.errors import disk_errors

_STORED = "workloads.json"
_RESTORED = "fleet/restored-workloads.json"


def write_stored(snapshot: Path, stored: StoredWorkloads) -> None:
    """Add the workloads to the directory of an unpacked backup. Raises OSError."""
    write_file(snapshot / _STORED, json.dumps(asdict(stored)).encode())


def read_stored(state_directory: Path, origin: str) -> StoredWorkloads | None:
    """Return the workloads of the backup that this machine has prepared for a restore, if it has."""
    with suppress(OSError, ValueError, TypeError):
        return StoredWorkloads(**json.loads((data_directory(state_directory, origin) / _STORED).read_bytes()))
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredWorkloads:
    """`missing_pods` are the UIDs of the backup's pods that did not run on their nodes when it was restored."""

    origin: str
    missing_pods: Sequence[str]
    applications: Sequence[str]

    def save(self, state_directory: Path) -> None:
        """Raises OperationError."""
        file = state_directory / _RESTORED
        with disk_errors(f"write {file}"):
            make_directory(file.parent)
            write_file(file, json.dumps(asdict(self)).encode())

    @classmethod
    def load(cls, state_directory: Path, origin: str) -> Self | None:
        """Return what was saved for this restore, or None."""
        with suppress(OSError, ValueError, TypeError):
            saved = cls(**json.loads((state_directory / _RESTORED).read_bytes()))
            return saved if saved.origin == origin else None
        return None
