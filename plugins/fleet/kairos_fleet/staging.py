"""Keeps decrypted backups on the target of a restore until they are restored, also across a reboot.

fleet/restore/ORIGIN/data/            the snapshot
fleet/restore/ORIGIN/snapshot.json    its description; written last, so it marks a complete and checked snapshot
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from kairos_core import EngineError, Snapshot
from kairos_fleet.files import make_directory, write_file
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree

_ROOT = "fleet/restore"
_DESCRIPTION = "snapshot.json"


def data_directory(state_directory: Path, origin: str) -> Path:
    """Return the directory of the snapshot for the restore with this ID."""
    return state_directory / _ROOT / origin / "data"


class Staging:
    """Decrypted snapshots that wait to be restored. `staged` maps each restore ID to a directory and description."""

    def __init__(self, state_directory: Path) -> None:
        self.staged: dict[str, tuple[Path, Snapshot]] = {}
        self._root = state_directory / _ROOT

    async def load(self) -> None:
        """Find the complete snapshots of an earlier process, and delete incomplete ones. Raises OperationError."""
        with disk_errors(f"read {self._root}"):
            await asyncio.to_thread(self._load)

    def _load(self) -> None:
        for directory in self._root.glob("*"):
            try:
                snapshot = Snapshot.from_json(json.loads((directory / _DESCRIPTION).read_bytes()))
                self.staged[directory.name] = directory / "data", snapshot
            except FileNotFoundError, NotADirectoryError, ValueError, EngineError:
                delete_tree(directory, ignore_errors=True)

    def directory(self, origin: str) -> Path:
        """Return the path at which to unpack a snapshot; it does not exist yet. Raises OSError."""
        make_directory(self._root / origin)
        return self._root / origin / "data"

    async def commit(self, origin: str, snapshot: Snapshot) -> None:
        """Mark an unpacked snapshot as complete. Raises OSError."""
        await finish_in_thread(write_file, self._root / origin / _DESCRIPTION, json.dumps(snapshot.to_json()).encode())
        self.staged[origin] = self._root / origin / "data", snapshot

    async def discard(self, origin: str) -> None:
        """Delete a decrypted snapshot, even if it is only partly unpacked."""
        self.staged.pop(origin, None)
        with suppress(OSError):
            (self._root / origin / _DESCRIPTION).unlink()
        await asyncio.to_thread(delete_tree, self._root / origin, ignore_errors=True)

    async def keep_only(self, origins: Collection[str]) -> None:
        """Delete all decrypted snapshots except the given ones, because snapshots contain the cluster's keys."""
        for origin in self.staged.keys() - origins:
            await self.discard(origin)
