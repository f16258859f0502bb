"""Transfers this plugin's files. Every member may fetch them: those with secrets are encrypted."""

from __future__ import annotations

import math
from collections.abc import Iterable
from pathlib import Path

from kairos_core import JobHost, PeerId
from kairos_fleet.blobs.store import Blob, BlobStore
from kairos_fleet.settings import NAME
from kairos_sdk.blobs.transfer import CHUNK, Download, LocalError, MismatchError, MissingError
from kairos_sdk.blobs.transfer import Blobs as Transfers

__all__ = ["CHUNK", "Blobs", "Download", "LocalError", "MismatchError", "MissingError"]

BACKGROUND_SPEED = 20_000_000
"""Bytes per second of a backup's copy. A higher value takes more CPU and disk time from Kubernetes."""


class Blobs(Transfers):
    """Files are temporary by default. The others are backups, which nobody waits for."""

    store: BlobStore

    def __init__(self, host: JobHost, store: BlobStore) -> None:
        super().__init__(host, store, service=NAME, may_read=lambda *_: True)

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

    async def upload(self, blob: Blob, offset: int, data: bytes, *, is_temporary: bool = True) -> int:
        return await super().upload(blob, offset, data, is_temporary=is_temporary)
