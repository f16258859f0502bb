"""For authors of peer services: a stream with prepared messages, and the conformance check."""

from __future__ import annotations

import asyncio
import random
import tempfile
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from kairos_core.errors import ProtocolError, TransportError
from kairos_core.interfaces.job import Member
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.interfaces.transport import MAX_MESSAGE, Stream
from kairos_core.model import Address, PeerId
from kairos_testing.jobs import END_TIMEOUT, FakeJobHost

CALLER = Member(PeerId(b"\1" * 32), "two\nlines \x1b[2J", "kairos", "192.0.2.1")
"""The member at the other end of a `FakeStream`."""


class FakeStream(Stream):
    """A stream whose peer sends `messages` and then disconnects. `sent` collects the replies."""

    peer = CALLER.peer
    address = Address("192.0.2.1", 7373)

    def __init__(self, messages: Iterable[bytes] = ()) -> None:
        self.sent: list[bytes] = []
        self._incoming = deque(messages)

    async def send(self, message: bytes) -> None:
        assert len(message) <= MAX_MESSAGE, f"the service sent a message of {len(message)} bytes"
        self.sent.append(message)
        await asyncio.sleep(0)

    async def receive(self) -> bytes:
        await asyncio.sleep(0)
        if not self._incoming:
            raise TransportError("the peer closed the stream")
        return self._incoming.popleft()

    async def close(self) -> None:
        self._incoming.clear()


async def check_peer_service(make: Callable[[], PeerService]) -> None:
    """Check that a service handles invalid messages, returns when its peer disconnects, and leaves no tasks running."""
    service = make()
    before = asyncio.all_tasks()
    draw = random.Random(0)
    invalid = [b"", b"{}", b"[" * 100_000, b"\x91" * 100_000, b"\x80", b"\xff" * MAX_MESSAGE]
    invalid += [draw.randbytes(draw.randrange(1, 64)) for _ in range(100)]
    with tempfile.TemporaryDirectory() as directory:
        host = FakeJobHost(Path(directory))
        host.others = [CALLER]
        for messages in ([], *([message] for message in invalid), invalid):
            task = asyncio.create_task(service.serve(FakeStream(messages), host))
            done, _ = await asyncio.wait({task}, timeout=END_TIMEOUT)
            task.cancel()
            assert done, "the service keeps running after its peer has disconnected"
            with suppress(ProtocolError, TransportError):
                task.result()
        await asyncio.sleep(0.01)  # lets cancelled tasks finish
        assert asyncio.all_tasks() <= before, "the service has left a task running"
