"""Stores and transfers backups, and temporary files: upgrade files, settings and downloads.

Every member may fetch them: those with secrets are encrypted.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakSet

from kairos_core import Engine, JobHost, PeerId
from kairos_fleet.settings import NAME
from kairos_sdk.blobs.downloads import Downloads
from kairos_sdk.blobs.store import Blob
from kairos_sdk.blobs.store import BlobStore as Store
from kairos_sdk.blobs.transfer import Blobs as Transfers
from kairos_sdk.peers.progress import ask_progress
from kairos_sdk.transfers.retry import MAX_OUTAGE
from kairos_sdk.transfers.watch import TransferState

if TYPE_CHECKING:
    from kairos_sdk.host.heavy_work import HeavyWork

BACKGROUND_SPEED = 20_000_000
"""Bytes per second of a backup's copy. A higher value takes more CPU and disk time from Kubernetes."""


class BlobStore(Store):
    """Backups and temporary files each have `quota` bytes. `backups` has the hashes of the backups."""

    def __init__(self, directory: Path, quota: int, engine: Engine | None = None, *, is_bridge: bool = False) -> None:
        super().__init__(directory, quota, engine, setting="p2p.fleet.quota_mb", is_bridge=is_bridge)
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


class Blobs(Transfers):
    """Files are temporary by default. The others are backups, which nobody waits for."""

    store: BlobStore

    def __init__(self, host: JobHost, store: BlobStore) -> None:
        super().__init__(host, store, service=NAME, may_read=lambda *_: True)
        self.downloads = Downloads(self)
        self.heavy_work: WeakSet[HeavyWork] = WeakSet()
        """The work on downloaded files. Commands that follow the downloads see when it waits for memory."""

    async def downloads_of(self, peer: PeerId) -> TransferState:
        """Return how far the downloads of a machine are, which may be this one. Raises KairosError."""
        if peer == self._host.me.peer:
            message = max((each.waiting for each in self.heavy_work), default="")
            return replace(self.downloads.state(), message=message)
        return await ask_progress(self.client, peer, {"request": "downloads"})

    async def fetch(
        self,
        blob: Blob,
        sources: Iterable[PeerId],
        *,
        others: Iterable[PeerId] = (),
        is_temporary: bool = True,
        speed: float = math.inf,
    ) -> Path:
        speed = speed if is_temporary else min(speed, BACKGROUND_SPEED)
        return await super().fetch(blob, sources, others=others, is_temporary=is_temporary, speed=speed)

    async def download(self, blob: Blob, sources: Collection[PeerId], *, max_outage: float = MAX_OUTAGE) -> Path:
        """Like `fetch`, but once it has begun, wait `max_outage` seconds for a lost connection."""
        return await self.downloads.complete(blob, lambda: self.fetch(blob, sources), seconds=max_outage)

    async def upload(self, blob: Blob, offset: int, data: bytes, *, is_temporary: bool = True) -> int:
        return await super().upload(blob, offset, data, is_temporary=is_temporary)
