"""Stores backups, and temporary files: upgrade files, settings and downloads."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from kairos_core import Engine
from kairos_sdk.blobs.store import Blob, spare_space
from kairos_sdk.blobs.store import BlobStore as Store

__all__ = ["Blob", "BlobStore", "spare_space"]


class BlobStore(Store):
    """Backups and temporary files each have `quota` bytes. `backups` has the hashes of the backups."""

    def __init__(self, directory: Path, quota: int, engine: Engine | None = None) -> None:
        super().__init__(directory, quota, engine, setting="p2p.fleet.quota_mb")
        self.backups: Collection[str] = ()

    def over_quota(self, blob: Blob) -> int:
        return self._size_with(blob, is_temporary=False) - self.quota

    def is_crowded(self, blob: Blob, *, is_temporary: bool = False) -> bool:
        # Unused files are temporary ones, so deleting them frees nothing of the backups' quota.
        return self.over_disk(blob) > 0 or (is_temporary and self._size_with(blob, is_temporary=True) > self.quota)

    def _size_with(self, blob: Blob, *, is_temporary: bool) -> int:
        """Return the bytes of a new file and all others of its kind. There are few."""
        sizes = {}
        for path in self.directory.glob("*"):
            if (path.stem not in self.backups) == is_temporary and path.stem not in self.arriving:
                with suppress(OSError):
                    sizes[path.stem] = path.stat().st_size
        sizes |= {each.digest: each.size for each, kind in self.arriving.values() if kind == is_temporary}
        return sum((sizes | {blob.digest: blob.size}).values())
