"""Sends the plugin's requests to peers, without using up the streams that a peer allows one machine."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext

from kairos_core import JobHost, PeerId, Stream
from kairos_sdk.peers.messages import Message, ServiceClient
from kairos_volumes.settings import NAME

AT_ONCE = 5
"""Requests of one kind to one peer. The TLS transport accepts 32 streams from a peer, for all plugins together."""

_OF_BACKUPS = ("room", "take", "hold", "blob")
"""Each claim of a group sends these at the same time. Other requests must not wait, because answers depend on them."""


class PeerClient(ServiceClient):
    """Lets the requests of backups take turns."""

    def __init__(self, host: JobHost) -> None:
        super().__init__(host, NAME)
        self._turns: defaultdict[object, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(AT_ONCE))

    @asynccontextmanager
    async def exchange(
        self, peer: PeerId, request: Message, timeout: float | None = None
    ) -> AsyncIterator[tuple[Message, Stream]]:
        kind = request.get("request")
        turn = self._turns[peer, kind] if kind in _OF_BACKUPS else nullcontext()
        async with turn, super().exchange(peer, request, timeout) as answer:
            yield answer
