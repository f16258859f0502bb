"""Fetches the files of backups for the writer. It may run from a memory card, so it keeps at most two at a time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from kairos_core import KairosError, PeerId
from kairos_sdk.blobs.downloads import Downloads
from kairos_sdk.blobs.store import Blob
from kairos_sdk.blobs.transfer import Blobs
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.trees import delete_tree
from kairos_volumes.shared_parts import SharedParts

_DIRECTORY = "offsite-spool"


class Spool:
    """Provides verified files. Its methods raise KairosError."""

    def __init__(self, parts: SharedParts, blobs: Blobs) -> None:
        self._parts = parts
        self._blobs = blobs

    async def read(self, blob: Blob, sources: Sequence[PeerId]) -> bytes:
        """Return the content of a small file."""
        path = await self._fetch(blob, sources)
        try:
            with disk_errors(f"read {path}"):
                return await asyncio.to_thread(path.read_bytes)
        finally:
            self._blobs.store.remove(blob)

    async def pass_on(
        self,
        files: Sequence[tuple[str, Blob]],
        sources: Sequence[PeerId],
        upload: Callable[[str, Blob, Path], Awaitable[None]],
    ) -> None:
        """Upload named files in their order. The next one is fetched meanwhile, so that the uplink stays busy."""
        if not files:
            return
        fetching = asyncio.create_task(self._fetch(files[0][1], sources))
        try:
            for following, (name, blob) in enumerate(files, 1):
                path = await fetching
                if following < len(files):
                    fetching = asyncio.create_task(self._fetch(files[following][1], sources))
                await upload(name, blob, path)
                self._blobs.store.remove(blob)
        except KairosError:
            with suppress(KairosError):
                await fetching  # a cancellation would leave a part of the file, for each claim that fails
            for _, blob in files[following - 1 : following + 1]:
                self._blobs.store.remove(blob)
            raise
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)

    async def _fetch(self, blob: Blob, sources: Sequence[PeerId]) -> Path:
        for each in tuple(self._parts.stores):  # this machine may be a holder
            if await each.store.is_intact(blob):
                return each.store.path(blob)
        return await Downloads(self._blobs).complete(blob, partial(self._blobs.fetch, blob, sources))


@asynccontextmanager
async def open_spool(parts: SharedParts) -> AsyncIterator[Spool]:
    """Provide a spool, and delete its directory afterwards."""
    directory = parts.directory / _DIRECTORY
    await asyncio.to_thread(delete_tree, directory, ignore_errors=True)  # a power cut may have left files
    blobs = parts.open_store(directory)
    blobs.client = parts.client
    blobs.store.is_durable = False
    try:
        async with parts.client.keep_open():
            yield Spool(parts, blobs)
    finally:
        parts.stores.remove(blobs)
        await asyncio.to_thread(delete_tree, directory, ignore_errors=True)
