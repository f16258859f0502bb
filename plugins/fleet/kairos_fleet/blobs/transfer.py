"""Downloads files from peers by their hash, and serves files to peers. No peer can push a file to this node.

{"request": "blob", digest, size, offset, length}
{"state": "complete"}, then the bytes in messages of CHUNK; or {"state": "arriving", received}; or "missing"
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import os
import secrets
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakValueDictionary

from kairos_core import Drop, JobHost, KairosError, PeerId, ProtocolError, Stream, TransportError
from kairos_fleet.blobs.store import BACKUPS, Blob, BlobStore
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.messages import Message, exchange, number, receive_bytes, send
from kairos_fleet.text import safe_name

CHUNK = 1 << 17
"""Bytes per message. Each must arrive within `messages.TIMEOUT`, so a larger value needs a faster link."""

SITE_PATIENCE, SITE_POLL = 30.0, 0.5
"""Seconds to wait for progress of the node that fetches for this site, and between two requests to that node."""

SOURCE_TURN, GOOD_SPEED = 30.0, 500_000
"""After this many seconds below this many bytes per second, the next source continues a transfer."""

BACKGROUND_SPEED = 20_000_000
"""Bytes per second of a transfer that nobody waits for. A higher value takes more CPU and disk time from Kubernetes."""

SWEEP_INTERVAL = 3600.0
"""Seconds between two searches for unused files."""

MISMATCH = "its copy does not match the hash"


class MissingError(FleetError):
    """A peer does not have the complete file. `received` is how many bytes it has fetched so far."""

    def __init__(self, received: int) -> None:
        super().__init__("it does not have the file")
        self.received = received


class MismatchError(FleetError):
    """The complete download did not match its hash, and was deleted."""


class LocalError(FleetError):
    """This machine cannot store the file, so another source would not help."""


@dataclass(frozen=True, slots=True)
class Download:
    """A file to fetch from peers. `pace` is the minimum time in seconds between two of its chunks."""

    blob: Blob
    pace: float


class Blobs:
    """Transfers files, identified by their hash, between this node's file store and its peers."""

    def __init__(self, host: JobHost, store: BlobStore) -> None:
        self.store, self._host = store, host
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def run(self) -> None:
        """Delete unused files regularly, until cancelled."""
        while True:
            self.store.sweep()
            await asyncio.sleep(SWEEP_INTERVAL)

    async def fetch(
        self,
        blob: Blob,
        sources: Iterable[PeerId],
        *,
        others: Iterable[PeerId] = (),
        is_temporary: bool = True,
        kind: str = BACKUPS,
    ) -> Path:
        """Return the path of a verified file. Download it from peers first if needed. Raises FleetError.

        `sources` are the members that should have it; those at this site are asked first. `others` are members that
        fetch it at the same time: only one of them per site fetches from another site, and the rest fetch from that
        one. A blob that is not temporary must fit within the budget of its `kind`, and is fetched at BACKGROUND_SPEED.
        Pin it, or it is deleted after a day.
        """
        async with self._lock(blob):
            if not await self.store.is_intact(blob):
                with self.store.reserve(blob, is_temporary=is_temporary, kind=kind):
                    await self._fetch(Download(blob, 0 if is_temporary else CHUNK / BACKGROUND_SPEED), sources, others)
        return self.store.path(blob)

    async def upload(self, blob: Blob, offset: int, data: bytes) -> int:
        """Store a piece of a file from an API client, and return the next offset to send. Raises FleetError."""
        async with self._lock(blob):
            if await self.store.is_intact(blob):
                return blob.size
            with self.store.reserve(blob, is_temporary=True):
                if offset == self.store.received(blob):
                    await self.store.append(blob, data)
                received = self.store.received(blob)
                if received >= blob.size and not await self.store.finish(blob):
                    raise FleetError("the uploaded file does not match its hash. Try again")
                return min(received, blob.size)

    async def check_copy(self, blob: Blob, peer: PeerId) -> None:
        """Read a peer's whole copy without storing it. Raises KairosError unless it matches the hash."""
        digest = hashlib.sha256()

        async def consume(data: bytes) -> None:
            digest.update(data)

        await self._read(blob, peer, range(blob.size), consume)
        if digest.hexdigest() != blob.digest:
            raise FleetError(MISMATCH)

    async def check_sample(self, blob: Blob, peer: PeerId) -> None:
        """Compare a random part of a peer's copy of a file with the local copy. Raises FleetError or TransportError."""
        length = min(blob.size, CHUNK)
        offset = secrets.randbelow(blob.size - length + 1)

        async def consume(data: bytes) -> None:
            async with self._opened(blob) as read:
                if data != await read(offset, length):
                    raise FleetError(MISMATCH)

        await self._read(blob, peer, range(offset, offset + length), consume)

    async def serve(self, stream: Stream, request: Message) -> Message | None:
        """Send the requested part of a stored file to a peer. Raises KairosError."""
        blob = Blob(request.get("digest", ""), number(request, "size"))
        start = number(request, "offset")
        end = start + number(request, "length")
        if end > blob.size:
            raise ProtocolError(Drop.MALFORMED, "range")
        if not self.store.has(blob):
            is_arriving = self.store.is_arriving(blob)
            return {"state": "arriving", "received": self.store.received(blob)} if is_arriving else {"state": "missing"}
        async with self._opened(blob) as read:
            await send(stream, {"state": "complete"})
            for offset in range(start, end, CHUNK):
                await send(stream, await read(offset, min(CHUNK, end - offset)))
        return None

    def _lock(self, blob: Blob) -> asyncio.Lock:
        return self._locks.setdefault(blob.digest, asyncio.Lock())

    @asynccontextmanager
    async def _opened(self, blob: Blob) -> AsyncIterator[Callable[[int, int], Awaitable[bytes]]]:
        with disk_errors("read the file"), self.store.path(blob).open("rb") as file:
            yield lambda offset, length: asyncio.to_thread(os.pread, file.fileno(), length, offset)

    async def _fetch(self, download: Download, sources: Iterable[PeerId], others: Iterable[PeerId]) -> None:
        blob = download.blob
        me, members = self._host.me, {each.peer: each for each in self._host.members()}
        near = {peer for peer, each in members.items() if each.site == me.site and each.alive}
        known = [peer for peer in dict.fromkeys(sources) if peer in members and peer != me.peer]
        if near.isdisjoint(known):
            first = min(
                near.intersection(others) | {me.peer},
                key=lambda peer: hashlib.sha256(f"{blob.digest}{peer}".encode()).digest(),
            )
            if first != me.peer and await self._fetch_through(download, first):
                return
        problems, queue = [], deque(sorted(known, key=lambda peer: (not members[peer].alive, peer not in near)))
        turn, only_sender = SOURCE_TURN, None
        while queue:
            peer, before = queue.popleft(), self.store.received(blob)
            only_sender = peer if before == 0 or only_sender == peer else None
            try:
                if await self._fetch_from(download, peer, time.monotonic() + turn if queue else math.inf):
                    return
                # A source that keeps a good speed continues, so a large file does not cross to another site.
                is_fast = self.store.received(blob) - before >= GOOD_SPEED * turn
                queue.insert(0 if is_fast else len(queue), peer)
            except LocalError:
                raise
            except KairosError as error:
                if isinstance(error, MismatchError) and only_sender is None:
                    # The wrong bytes may be another source's, so this one starts again. All turns become longer, until
                    # an honest source can send the whole file alone.
                    turn *= 2
                    queue.appendleft(peer)
                else:
                    problems.append(f"{safe_name(members[peer].name, peer)}: {error}")
        raise FleetError(f"cannot fetch the file {blob.digest[:8]}: {'; '.join(problems) or 'no member has it'}")

    async def _fetch_through(self, download: Download, peer: PeerId) -> bool:
        """Wait until a nearby peer has downloaded a file, then fetch it from that peer. Return False on failure."""
        progress, deadline = 0, time.monotonic() + SITE_PATIENCE
        with suppress(KairosError):
            while time.monotonic() < deadline:
                try:
                    return await self._fetch_from(download, peer, math.inf)
                except MissingError as missing:
                    if progress + CHUNK <= missing.received <= download.blob.size:
                        progress, deadline = missing.received, time.monotonic() + SITE_PATIENCE
                await asyncio.sleep(SITE_POLL)
        return False

    async def _fetch_from(self, download: Download, peer: PeerId, deadline: float) -> bool:
        """Fetch the rest of a file from one peer. Return False if the file is still incomplete at the deadline."""
        blob = download.blob

        async def consume(data: bytes) -> None:
            began = time.monotonic()
            try:
                await self.store.append(blob, data)
            except FleetError as error:
                raise LocalError(str(error)) from None
            await asyncio.sleep(began + download.pace - time.monotonic())
            if time.monotonic() > deadline and self.store.received(blob) < blob.size:
                raise TimeoutError

        try:
            if (start := self.store.received(blob)) < blob.size:
                await self._read(blob, peer, range(start, blob.size), consume)
        except TimeoutError:
            return False
        if not await self.store.finish(blob):
            raise MismatchError(MISMATCH)
        return True

    async def _read(self, blob: Blob, peer: PeerId, part: range, consume: Callable[[bytes], Awaitable[None]]) -> None:
        request = {"digest": blob.digest, "size": blob.size, "offset": part.start, "length": len(part)}
        async with exchange(self._host, peer, {"request": "blob", **request}) as (reply, stream):
            if reply.get("state") != "complete":
                raise MissingError(number(reply, "received") if "received" in reply else 0)
            for offset in part[::CHUNK]:
                data = await receive_bytes(stream)
                if len(data) != min(CHUNK, part.stop - offset):  # so a peer cannot keep us waiting with single bytes
                    raise TransportError("the peer sent a piece of the file with the wrong size")
                await consume(data)
