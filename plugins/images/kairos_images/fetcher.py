"""Fetches the files of images so that each enters a site once, and serves them to peers.

{"request": "prepare", digest, size}    asks a node to verify a file, and to fetch it if needed
{}                                      once the file is intact, or has begun to arrive
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from kairos_core import JobHost, KairosError, PeerId, Stream
from kairos_images.catalog import Image
from kairos_images.placement import Placement
from kairos_images.settings import NAME
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.blobs.transfer import Blobs, LocalError
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message, number

PATIENCE = 15.0
"""Seconds to wait for the upstream node's first bytes."""

ATTEMPTS = 4
"""Attempts with the upstream node before other nodes are asked."""

TAG_DELAY = 5.0
"""Seconds to wait for a signed tag, which may reach a peer before it reaches this machine."""


class Fetcher:
    """The store of one machine. `files` has the images of each signed file; no other file is fetched or served."""

    def __init__(self, host: JobHost, tasks: asyncio.TaskGroup, quota: int, placement: Callable[[], Placement]) -> None:
        self._host = host
        self._tasks = tasks
        self._placement = placement
        self.files: dict[Blob, list[Image]] = {}
        self.store = BlobStore(
            host.files_directory / NAME, quota, host.engine, setting="p2p.images.quota_mb", is_bridge=host.is_bridge
        )
        self.blobs = Blobs(host, self.store, service=NAME, may_read=lambda _, blob: blob in self.files)
        self._running: dict[Blob, asyncio.Task[str]] = {}

    async def fetch(self, blob: Blob) -> None:
        """Verify a file, and fetch it if it is missing or damaged. Raises OperationError.

        The transfer continues if the caller is cancelled, as when containerd gives up on a slow pull.
        """
        if problem := await asyncio.shield(self._start(blob)):
            raise OperationError(problem)

    async def handle(self, stream: Stream, request: Message) -> Message | None:
        """Answer a peer's request. Raises KairosError."""
        blob = Blob(request.get("digest", ""), number(request, "size"))
        await _until(lambda: blob in self.files, TAG_DELAY)
        me = self._host.me.peer
        if request.get("request") == "blob":
            return await self.blobs.serve(stream, request, forward=self._upstream(stream.peer, blob) == me)
        if blob not in self.files or self._upstream(me, blob) == stream.peer:  # each would wait for the other
            raise OperationError("this node does not fetch the file for you")
        fetching = self._start(blob)
        await _until(lambda: fetching.done() or self.store.is_growing(blob), PATIENCE)
        if fetching.done() and (problem := fetching.result()):
            raise OperationError(problem)
        return {}

    def _upstream(self, peer: PeerId, blob: Blob) -> PeerId | None:
        placement = self._placement()
        images = self.files.get(blob)
        member = placement.members.get(peer)
        return placement.upstream(images[0], member) if member and images else None

    def _start(self, blob: Blob) -> asyncio.Task[str]:
        if blob not in self._running:
            self._running[blob] = self._tasks.create_task(self._try(blob))
        return self._running[blob]

    async def _try(self, blob: Blob) -> str:
        try:
            if not await self.store.is_intact(blob):
                await self._download(blob)
        except KairosError as error:
            return str(error)
        finally:
            del self._running[blob]
            if blob not in self.files:  # the image was removed meanwhile
                self.store.remove(blob)
        return ""

    async def _download(self, blob: Blob) -> None:
        if not (images := self.files.get(blob)):
            raise OperationError("the image was removed")
        await self.store.count()
        self.store.require_room(blob)
        if (upstream := self._upstream(self._host.me.peer, blob)) and await self._take_through(upstream, blob):
            return
        placement = self._placement()
        if await self._take(blob, [node.peer for image in images for node in placement.holders(image)]):
            return
        online = (image.source for image in images if self._host.is_alive(image.source))
        if await self._take(blob, [*online, *(node.peer for node in placement.online)]):
            return
        if self.files.get(blob) == images:
            raise OperationError(f"no online machine has an intact copy of the file {blob.digest[:12]}")
        await self._download(blob)  # a push has begun meanwhile, and has the file

    async def _take_through(self, upstream: PeerId, blob: Blob) -> bool:
        for _ in range(ATTEMPTS):
            if await self._take(blob, [upstream]):
                return True
            if not await self._prepare(upstream, blob):
                break
        return False

    async def _take(self, blob: Blob, sources: Sequence[PeerId]) -> bool:
        try:
            await self.blobs.fetch(blob, sources)
        except LocalError:
            raise
        except OperationError:
            self.store.require_room(blob)
            return False
        return True

    async def _prepare(self, peer: PeerId, blob: Blob) -> bool:
        """Ask a node to fetch or repair a file, and wait for its first bytes. Return False if the node fails."""
        request = {"request": "prepare", "digest": blob.digest, "size": blob.size}
        try:
            await self.blobs.client.ask(peer, request, 2 * PATIENCE)
        except KairosError:
            return False
        return True


async def _until(condition: Callable[[], bool], seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while not condition():  # noqa: ASYNC110 - short, and once for each file
                await asyncio.sleep(0.02)
