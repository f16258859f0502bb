"""Downloads files from peers by their hash, and serves files to peers. No peer can push a file to this node.

{"request": "blob", digest, size, offset, length}
{"state": "complete"}, then the bytes in messages of CHUNK; or {"state": "arriving", received}; or "missing"

"missing" has `received` too if the peer's own download is interrupted.

With a `nonce` in the request, {"state": "complete", "proof": SHA-256(nonce | the bytes)} takes the place of the bytes.
A peer ignores the nonce for more than MAX_PROVEN bytes.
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
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakValueDictionary

from kairos_core import Drop, JobHost, KairosError, PeerId, ProtocolError, Stream, TransportError
from kairos_core.cluster.machine_names import safe_name
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.errors import OperationError, OutageError, disk_errors, is_outage
from kairos_sdk.peers.messages import TIMEOUT, Message, ServiceClient, number, receive_bytes, send
from kairos_sdk.transfers.retry import retry_outages
from kairos_sdk.transfers.watch import TransferState

__all__ = ["Blobs", "Proof"]

CHUNK = 1 << 17
"""Bytes per message. Each must arrive within `messages.TIMEOUT`, which needs 35 kbit/s."""

SMALL_PART = 1 << 13
"""Bytes per request on a link that is too slow for CHUNK. A lower value costs more round trips."""

SITE_PATIENCE = 30.0
"""Seconds to wait for progress of the node that fetches for this site."""

RESUME_PATIENCE = 90.0
"""The same once that node has some bytes. It needs a while to notice a broken stream, and to connect again."""

SITE_POLL = 0.5
"""Seconds between two requests to the node that fetches for this site."""

SOURCE_TURN = 30.0
"""Seconds below GOOD_SPEED after which the next source continues a transfer."""

GOOD_SPEED = 500_000
"""Bytes per second from which a transfer stays with its source."""

READ_SIZE = 3 * CHUNK
"""Bytes per read from the disk. A lower value costs CPU time, a higher one memory."""

WRITE_SIZE = 8 * CHUNK
"""Bytes per write to the disk. A lower value costs CPU time, a higher one memory."""

WRITE_DELAY = 0.5
"""Seconds after which fewer than WRITE_SIZE bytes are written."""

FORWARD_POLL = 0.1
"""Seconds between two checks for new bytes in a file that is forwarded while it arrives."""

SWEEP_INTERVAL = 3600.0
"""Seconds between two searches for unused files."""

SWEEP_DELAY = 600.0
"""Seconds by which a search waits while the node catches up. A machine that restarts more often never searches."""

MAX_PROVEN = 1 << 26
"""Bytes that a peer can have hashed with one request. A higher value lets small requests keep the disk busy."""

MAX_NONCE = 64
"""Characters of a nonce."""

MISMATCH = "its copy does not match the hash"


class MissingError(OperationError):
    """A peer does not have the complete file. `received` is how many bytes it has fetched so far."""

    def __init__(self, received: int) -> None:
        super().__init__("it does not have the file")
        self.received = received


class MismatchError(OperationError):
    """The complete download did not match its hash, and was deleted."""


class LocalError(OperationError):
    """This machine cannot store the file, so another source would not help."""


@dataclass(frozen=True, slots=True)
class Download:
    """A file to fetch from peers. `pace` is the minimum time in seconds between two of its chunks."""

    blob: Blob
    pace: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """The SHA-256 of a nonce and a part of a peer's copy. If it `is_read`, the peer has sent the bytes instead."""

    digest: str
    is_read: bool = False


class Blobs:
    """Transfers files between a store and the stores that the same plugin has on other members.

    `service` names the plugin's peer service, which must pass each request named "blob" to `serve`. `may_read` decides
    whether a peer may fetch a file. Fetch many small files within `client.keep_open()`.
    """

    def __init__(
        self, host: JobHost, store: BlobStore, *, service: str, may_read: Callable[[PeerId, Blob], bool]
    ) -> None:
        self.store = store
        self._host = host
        self.client = ServiceClient(host, service)
        self._may_read = may_read
        self._paced_until = 0.0
        self._slow_peers: set[PeerId] = set()
        self._at_neighbour: dict[Blob, int] = {}  # the bytes of the node that fetches for this site
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def run(self) -> None:
        """Delete unused files regularly, until cancelled."""
        while True:
            if self._host.is_catching_up:  # the signed values that pin files may have yet to arrive
                await asyncio.sleep(SWEEP_DELAY)
            self.store.sweep()
            await asyncio.sleep(SWEEP_INTERVAL)

    async def fetch(
        self,
        blob: Blob,
        sources: Iterable[PeerId],
        *,
        others: Iterable[PeerId] = (),
        is_temporary: bool = False,
        speed: float = math.inf,
    ) -> Path:
        """Return the path of a verified file. Download it from peers first if needed. Raises OperationError.

        `sources` are the members that should have it; those at this site are asked first. `others` are members that
        fetch it at the same time: only one of them per site fetches from another site, and the rest fetch from that
        one. `speed` is in bytes per second, and simultaneous downloads share it. Pin the file, or it is deleted later.
        A file that is here already is read and verified again; `store.has` is cheaper.

        The error is an OutageError if a source was unreachable. To wait for it, call this through `retry_outages`.
        """
        await self.store.count()
        async with self._lock(blob):
            if not await self.store.is_intact(blob):
                with self.store.reserve(blob, is_temporary=is_temporary):
                    await self._fetch(Download(blob, CHUNK / speed), sources, others)
        return self.store.path(blob)

    def progress(self, blob: Blob) -> int:
        """Return how many bytes of a file are here, or at the neighbour that fetches it for this site."""
        if self.store.has(blob):
            return blob.size
        return max(self.store.received(blob), self._at_neighbour.get(blob, 0))

    async def ask_state(self, blob: Blob, peer: PeerId) -> TransferState:
        """Ask a peer how much of a file it has. It is waiting if it does not fetch the rest. Raises KairosError."""
        reply = await self.client.ask(peer, _request(blob, range(0)))
        if reply.get("state") == "complete":
            return TransferState(done=blob.size, total=blob.size)
        done = min(_received(reply), blob.size)
        return TransferState(done=done, total=blob.size, is_waiting=reply.get("state") != "arriving")

    async def upload(self, blob: Blob, offset: int, data: bytes, *, is_temporary: bool = False) -> int:
        """Store a piece of a file from a local client, and return the next offset to send. Raises OperationError."""
        await self.store.count()
        async with self._lock(blob):
            if await self.store.is_intact(blob):
                return blob.size
            with self.store.reserve(blob, is_temporary=is_temporary):
                if offset == self.store.received(blob):
                    await self.store.append(blob, data)
                received = self.store.received(blob)
                if received >= blob.size and not await self.store.finish(blob):
                    raise OperationError("the uploaded file does not match its hash. Try again")
                return min(received, blob.size)

    async def check_copy(self, blob: Blob, peer: PeerId, *, max_outage: float = 0) -> None:
        """Read a peer's whole copy without storing it. Raises KairosError unless it matches the hash.

        After the first bytes, it waits `max_outage` seconds for a lost connection.
        """
        digest = hashlib.sha256()
        position = 0

        async def consume(data: bytes) -> None:
            nonlocal position
            position += len(data)
            digest.update(data)

        async def read_rest() -> None:
            await self._read(blob, peer, range(position, blob.size), consume)

        try:
            await read_rest()
        except TransportError:
            if not (position and max_outage):
                raise
            await retry_outages(read_rest, done=lambda: position, seconds=max_outage)
        if digest.hexdigest() != blob.digest:
            raise OperationError(MISMATCH)

    async def check_sample(self, blob: Blob, peer: PeerId) -> None:
        """Compare the hash of a random part of a peer's copy of a file with the local copy. Raises KairosError."""
        length = min(blob.size, CHUNK)
        offset = secrets.randbelow(blob.size - length + 1)
        part = range(offset, offset + length)
        nonce = secrets.token_hex(16)
        proof = await self.ask_proof(blob, peer, part, nonce)
        if proof.digest != await self._prove(blob, part, nonce):
            raise OperationError(MISMATCH)

    async def ask_proof(self, blob: Blob, peer: PeerId, part: range, nonce: str) -> Proof:
        """Ask a peer to hash a part of its copy. Use a new random nonce for each check. Raises KairosError.

        If the part is the whole file, an honest peer's copy is also compared with the file's own hash.
        """
        async with self.client.exchange(peer, {**_request(blob, part), "nonce": nonce}) as (reply, stream):
            _require_complete(reply)
            if isinstance(digest := reply.get("proof"), str):
                return Proof(digest=digest)
            prover = _Prover(blob, part, nonce)
            for offset in part[::CHUNK]:
                prover.update(await _receive_chunk(stream, part.stop - offset))
        return Proof(digest=prover.finish(), is_read=True)

    async def serve(self, stream: Stream, request: Message, *, forward: bool = False) -> Message | None:
        """Send the requested part of a stored file to a peer. Raises KairosError.

        With `forward`, a file is also sent while it arrives. Never forward to a peer that this node may fetch from:
        each would wait for the other.
        """
        blob = Blob(request.get("digest", ""), number(request, "size"))
        start = number(request, "offset")
        end = start + number(request, "length")
        if end > blob.size:
            raise ProtocolError(Drop.MALFORMED, "range")
        nonce = request.get("nonce", "")
        if not (isinstance(nonce, str) and nonce.isascii() and len(nonce) <= MAX_NONCE):
            raise ProtocolError(Drop.MALFORMED, "nonce")
        if not self._may_read(stream.peer, blob):
            return {"state": "missing"}  # the peer must not learn which files are here
        if not (self.store.has(blob) or (forward and self.store.is_growing(blob))):
            received = self.store.received(blob)
            if self.store.is_arriving(blob):
                return {"state": "arriving", "received": received}
            return {"state": "missing", "received": received} if received else {"state": "missing"}
        if nonce and end - start <= MAX_PROVEN and self.store.has(blob):
            return {"state": "complete", "proof": await self._prove(blob, range(start, end), nonce)}
        async with self._opened(blob) as read:
            await send(stream, {"state": "complete"})
            for offset in range(start, end, READ_SIZE):
                for chunk in await read(offset, min(offset + READ_SIZE, end)):
                    await send(stream, chunk)
        return None

    async def _prove(self, blob: Blob, part: range, nonce: str) -> str:
        prover = _Prover(blob, part, nonce)
        async with self._opened(blob) as read:
            for offset in part[::READ_SIZE]:
                for chunk in await read(offset, min(offset + READ_SIZE, part.stop)):
                    prover.update(chunk)
        return prover.finish()

    def _lock(self, blob: Blob) -> asyncio.Lock:
        return self._locks.setdefault(blob.digest, asyncio.Lock())

    @asynccontextmanager
    async def _opened(self, blob: Blob) -> AsyncIterator[Callable[[int, int], Awaitable[list[bytes]]]]:
        def read(start: int, end: int) -> list[bytes]:
            file.seek(start)
            return [file.read(min(CHUNK, end - offset)) for offset in range(start, end, CHUNK)]

        async def read_when_written(start: int, end: int) -> list[bytes]:
            while self.store.is_arriving(blob):
                status = os.fstat(file.fileno())
                if status.st_size >= end or not status.st_nlink:  # a part with the wrong hash is deleted
                    break
                await asyncio.sleep(FORWARD_POLL)
            return await asyncio.to_thread(read, start, end)

        with disk_errors("read the file"), self.store.open(blob) as file:
            yield read_when_written

    async def _fetch(self, download: Download, sources: Iterable[PeerId], others: Iterable[PeerId]) -> None:
        blob = download.blob
        me = self._host.me
        members = {each.peer: each for each in self._host.members()}
        near = {peer for peer, each in members.items() if each.location == me.location and each.alive}
        known = [peer for peer in dict.fromkeys(sources) if peer in members and peer != me.peer]
        if near.isdisjoint(known):
            first = min(
                near.intersection(others) | {me.peer},
                key=lambda peer: hashlib.sha256(f"{blob.digest}{peer}".encode()).digest(),
            )
            if first != me.peer and await self._fetch_through(download, first, known):
                return
        problems = []
        queue = deque(sorted(known, key=lambda peer: (not members[peer].alive, peer not in near)))
        turn = SOURCE_TURN
        only_sender = None
        has_outage = False
        while queue:
            peer = queue.popleft()
            before = self.store.received(blob)
            was_slow = peer in self._slow_peers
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
                is_too_slow = peer in self._slow_peers and not was_slow  # smaller parts may arrive
                if isinstance(error, MismatchError) and only_sender is None:
                    # The wrong bytes may be another source's, so this one starts again. All turns become longer, until
                    # an honest source can send the whole file alone.
                    turn *= 2
                    queue.appendleft(peer)
                elif is_outage(error) and (self.store.received(blob) > before or is_too_slow):
                    queue.append(peer)
                else:
                    has_outage = has_outage or is_outage(error)
                    problems.append(f"{safe_name(members[peer].name, peer)}: {error}")
        message = f"cannot fetch the file {blob.digest[:8]}: {'; '.join(problems) or 'no member has it'}"
        if has_outage:
            raise OutageError(message)
        raise OperationError(message)

    async def _fetch_through(self, download: Download, peer: PeerId, sources: list[PeerId]) -> bool:
        """Wait until a nearby peer has downloaded a file, then fetch it from that peer. Return False on failure.

        Raises OutageError if its sources go offline. If this node tried them too, both would fetch at their return.
        """
        blob = download.blob
        progress = 0
        deadline = time.monotonic() + SITE_PATIENCE
        is_complete = False
        while not is_complete and time.monotonic() < deadline:
            try:
                is_complete = await self._fetch_from(download, peer, math.inf)
            except MissingError as missing:
                if progress + CHUNK <= missing.received <= blob.size:
                    progress = missing.received
                    self._at_neighbour[blob] = progress
                    deadline = time.monotonic() + RESUME_PATIENCE
                if progress and sources and not any(map(self._host.is_alive, sources)):
                    raise OutageError(f"cannot fetch the file {blob.digest[:8]}: its sources are offline") from None
                await asyncio.sleep(SITE_POLL)
            except KairosError:
                break
        self._at_neighbour.pop(blob, None)
        return is_complete

    async def _fetch_from(self, download: Download, peer: PeerId, deadline: float) -> bool:
        """Fetch the rest of a file from one peer. Return False if the file is still incomplete at the deadline."""
        blob = download.blob
        pending = list[bytes]()
        written_at = time.monotonic()
        start = position = self.store.received(blob)

        async def write() -> None:
            nonlocal written_at
            data = b"".join(pending)
            written_at = time.monotonic()
            pending.clear()
            try:
                await self.store.append(blob, data)
            except OperationError as error:
                raise LocalError(str(error)) from None

        async def consume(data: bytes) -> None:
            nonlocal position
            now = time.monotonic()
            position = position + len(data)
            pending.append(data)
            if len(pending) * CHUNK >= WRITE_SIZE or now - written_at >= WRITE_DELAY:
                await write()
            if download.pace:
                self._paced_until = max(self._paced_until, now) + download.pace * len(data) / CHUNK
                await asyncio.sleep(self._paced_until - time.monotonic())
            if time.monotonic() > deadline and position < blob.size:
                raise TimeoutError

        try:
            if start < blob.size:
                await self._read(blob, peer, range(start, blob.size), consume)
        except TimeoutError:
            return False
        finally:
            if pending:
                await write()
        if not await self.store.finish(blob):
            raise MismatchError(MISMATCH)
        return True

    async def _read(self, blob: Blob, peer: PeerId, part: range, consume: Callable[[bytes], Awaitable[None]]) -> None:
        async def request(wanted: range) -> None:
            async with self.client.exchange(peer, _request(blob, wanted)) as (reply, stream):
                _require_complete(reply)
                for offset in wanted[::CHUNK]:
                    await consume(await self._receive_timed(stream, wanted.stop - offset))

        if peer in self._slow_peers:
            async with self.client.keep_open():
                while part and peer in self._slow_peers:
                    await request(part[:SMALL_PART])
                    part = part[SMALL_PART:]
        if part:
            await request(part)

    async def _receive_timed(self, stream: Stream, remaining: int) -> bytes:
        """Receive a chunk, and note whether the link is too slow for a whole one."""
        began = time.monotonic()
        try:
            data = await _receive_chunk(stream, remaining)
        except TransportError:
            if time.monotonic() - began >= TIMEOUT / 2:
                self._slow_peers.add(stream.peer)
            raise
        seconds_per_chunk = (time.monotonic() - began) * CHUNK / len(data)
        if seconds_per_chunk < TIMEOUT / 2:
            self._slow_peers.discard(stream.peer)
        return data


class _Prover:
    """Hashes a nonce and a part of a file. If that is the whole file, it also verifies the file."""

    def __init__(self, blob: Blob, part: range, nonce: str) -> None:
        self._blob = blob
        self._proof = hashlib.sha256(nonce.encode())
        self._whole = hashlib.sha256() if len(part) == blob.size else None

    def update(self, data: bytes) -> None:
        self._proof.update(data)
        if self._whole:
            self._whole.update(data)

    def finish(self) -> str:
        """Return the proof. Raises OperationError if the file is damaged."""
        if self._whole and self._whole.hexdigest() != self._blob.digest:
            raise OperationError(MISMATCH)
        return self._proof.hexdigest()


def _request(blob: Blob, part: range) -> Message:
    return {"request": "blob", "digest": blob.digest, "size": blob.size, "offset": part.start, "length": len(part)}


def _require_complete(reply: Message) -> None:
    if reply.get("state") != "complete":
        raise MissingError(_received(reply))


def _received(reply: Message) -> int:
    return number(reply, "received") if "received" in reply else 0


async def _receive_chunk(stream: Stream, remaining: int) -> bytes:
    data = await receive_bytes(stream)
    if len(data) != min(CHUNK, remaining):  # so a peer cannot keep us waiting with single bytes
        raise TransportError("the peer sent a piece of the file with the wrong size")
    return data
