"""Fetches the files of images so that each enters a site once, and serves them to peers.

{"request": "prepare", digest, size}    asks a node to verify a file, and to fetch it if needed
{}                                      once the file is intact, or has begun to arrive
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from kairos_core import JobHost, KairosError, PeerId, Stream
from kairos_images.catalog import INCOMPLETE, Image
from kairos_images.placement import Placement
from kairos_images.settings import NAME
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.blobs.transfer import Blobs, LocalError
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.peers.messages import Message, number
from kairos_sdk.transfers.retry import StallTimer

PATIENCE = 15.0
"""Seconds to wait for the upstream node's first bytes."""

ATTEMPTS = 4
"""Attempts with the upstream node before other nodes are asked."""

RECONNECT_TIME = 90.0
"""Seconds in which a node must reach a source that is online. After that, other nodes try it."""

TAG_DELAY = 5.0
"""Seconds to wait for a signed tag, which may reach a peer before it reaches this machine."""


class Fetcher:
    """The store of one machine. `files` has the images of each signed file; no other file is fetched or served."""

    def __init__(self, host: JobHost, quota: int, placement: Callable[[], Placement]) -> None:
        self._host = host
        self._placement = placement
        self.files: dict[Blob, list[Image]] = {}
        self.store = BlobStore(
            host.files_directory / NAME, quota, host.engine, setting="p2p.images.quota_mb", is_bridge=host.is_bridge
        )
        self.blobs = Blobs(host, self.store, service=NAME, may_read=lambda _, blob: blob in self.files)
        self._running: dict[Blob, asyncio.Task[OperationError | None]] = {}

    async def run(self) -> None:
        """Wait until cancelled, and then end the transfers."""
        try:
            await asyncio.Future()
        finally:
            transfers = list(self._running.values())
            for each in transfers:
                each.cancel()
            await asyncio.gather(*transfers, return_exceptions=True)

    async def fetch(self, blob: Blob) -> None:
        """Verify a file, and fetch it if it is missing or damaged. Raises OperationError.

        The transfer continues if the caller is cancelled, as when containerd gives up on a slow pull.
        """
        if problem := await asyncio.shield(self._start(blob)):
            raise problem

    def is_cut_off(self, blob: Blob) -> bool:
        """Return True if machines are known to have a file, and all of them are offline."""
        placement = self._placement()
        images = self.files.get(blob, ())
        sources = {node.peer for image in images for node in placement.all_holders(image)}
        sources.update(image.source for image in images if image.state == INCOMPLETE)
        others = (sources & placement.members.keys()) - {self._host.me.peer}
        return bool(others) and not any(placement.members[peer].alive for peer in others)

    async def handle(self, stream: Stream, request: Message) -> Message | None:
        """Answer a peer's request. Raises KairosError."""
        blob = Blob(request.get("digest", ""), number(request, "size"))
        await _until(lambda: blob in self.files, TAG_DELAY)
        me = self._host.me.peer
        if request.get("request") == "blob":
            return await self.blobs.serve(stream, request, forward=self._upstream(stream.peer, blob) == me)
        if blob not in self.files or self._upstream(me, blob) == stream.peer:  # each would wait for the other
            raise OperationError("this node does not fetch the file for you")
        before = self.store.received(blob)  # the part from before an outage is no sign of a source
        fetching = self._start(blob)
        await _until(lambda: fetching.done() or self.store.received(blob) > before, PATIENCE)
        if fetching.done() and (problem := fetching.result()):
            raise problem
        return {}

    def _upstream(self, peer: PeerId, blob: Blob) -> PeerId | None:
        placement = self._placement()
        images = self.files.get(blob)
        member = placement.members.get(peer)
        return placement.upstream(images[0], member) if member and images else None

    def _start(self, blob: Blob) -> asyncio.Task[OperationError | None]:
        if blob not in self._running:
            self._running[blob] = asyncio.create_task(self._try(blob))
        return self._running[blob]

    async def _try(self, blob: Blob) -> OperationError | None:
        try:
            if not await self.store.is_intact(blob):
                await self._download(blob)
        except OutageError as error:
            return error
        except KairosError as error:
            return OperationError(str(error))
        finally:
            del self._running[blob]
            if blob not in self.files:  # the image was removed meanwhile
                self.store.remove(blob)
        return None

    async def _download(self, blob: Blob) -> None:
        if not (images := self.files.get(blob)):
            raise OperationError("the image was removed")
        await self.store.count()
        self.store.require_room(blob)
        if (upstream := self._upstream(self._host.me.peer, blob)) and await self._take_through(upstream, blob):
            return
        placement = self._placement()
        holders = [node.peer for image in images for node in placement.holders(image)]
        pushers = [image.source for image in images if self._host.is_alive(image.source)]
        has_outage = self.is_cut_off(blob)  # a source that returns during the search is not among these
        for sources in (holders, [*pushers, *(node.peer for node in placement.online)]):
            try:
                if await self._take(blob, sources):
                    return
            except OutageError:
                has_outage = True
        if self.files.get(blob) != images:  # a push has begun meanwhile, and has the file
            await self._download(blob)
        elif has_outage or self.is_cut_off(blob):
            raise OutageError(f"no machine that has the file {blob.digest[:12]} can be reached")
        else:
            raise OperationError(f"no online machine has an intact copy of the file {blob.digest[:12]}")

    async def _take_through(self, upstream: PeerId, blob: Blob) -> bool:
        failures = 0
        most = self.store.received(blob)
        while failures < ATTEMPTS:
            with suppress(OutageError):
                if await self._take(blob, [upstream]):
                    return True
            received = self.store.received(blob)
            failures = 0 if received > most else failures + 1
            most = max(most, received)
            if not await self._prepare(upstream, blob):
                break
        return False

    async def _take(self, blob: Blob, sources: Sequence[PeerId]) -> bool:
        try:
            await self.blobs.fetch(blob, sources)
        except LocalError, OutageError:
            raise
        except OperationError:
            self.store.require_room(blob)
            return False
        return True

    async def _prepare(self, peer: PeerId, blob: Blob) -> bool:
        """Ask a node to fetch or repair a file, and wait for its first bytes. Return False if the node fails.

        Raises OutageError while the sources are offline. If this node tried them too, both would fetch at their return.
        """
        request = {"request": "prepare", "digest": blob.digest, "size": blob.size}
        timer = StallTimer(RECONNECT_TIME)
        while not timer.is_over:
            try:
                await self.blobs.client.ask(peer, request, 2 * PATIENCE)
                return True
            except OutageError:  # the node has answered, but cannot reach a source
                if self.is_cut_off(blob):
                    raise
            except KairosError:
                break
            await asyncio.sleep(timer.pause)
        return False


async def _until(condition: Callable[[], bool], seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while not condition():  # noqa: ASYNC110 - short, and once for each file
                await asyncio.sleep(0.02)
