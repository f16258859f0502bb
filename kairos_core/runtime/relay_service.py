"""Relays a stream between two members that do not reach each other. `relay_dialer` is the caller's side.

After the HELLOs, the caller requests the service `relay/PEER`. If the answer is "ok", the stream becomes a *carrier*:
its messages are the bytes of another stream, which the caller and that peer encrypt and authenticate themselves.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter

from kairos_core.errors import ProtocolError
from kairos_core.interfaces import Stream, Transport
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.peer_services import CHECK_INTERVAL, is_admitted, send_status

RELAY_PREFIX = "relay/"

MAX_RELAYED = 64
"""Concurrent streams that a member relays. Each holds about 2 MB while its reader is stalled."""

MAX_RELAYED_PER_CALLER = 32
"""Concurrent streams that are relayed for one caller, so that a faulty member cannot use all of them."""

RELAY_RATE = 12.5e6
"""Bytes per second that a member relays in all streams together. A higher value lets peers use more of its CPU."""

RELAY_BURST = 1e6
"""Bytes that are relayed without a pause."""

MIN_CHARGE = 1024
"""Bytes that a shorter message counts as, because it causes about as much work."""


def requested_target(name: str) -> PeerId:
    """Return the peer in the service name `relay/PEER`. Raises ProtocolError (malformed)."""
    try:
        return PeerId.parse(name.removeprefix(RELAY_PREFIX))
    except ValueError:
        raise ProtocolError(Drop.MALFORMED, "the target of a relayed stream") from None


class RelayService:
    """Answers the requests to relay a stream. A caller names a member, and never an address."""

    def __init__(self, driver: GossipDriver, transport: Transport) -> None:
        self._driver = driver
        self._transport = transport
        self._streams: Counter[PeerId] = Counter()  # by caller
        self._limiter = RateLimiter(RELAY_RATE, RELAY_BURST)

    async def serve(self, name: str, stream: Stream) -> None:
        """Relay a stream until it ends, or one of its ends is no member. Raises TransportError, ProtocolError."""
        target = requested_target(name)
        if not is_admitted(self._driver, stream.peer):
            await send_status(stream, "not_member")
        elif not self._transport.can_relay:
            await send_status(stream, "unsupported")
        elif stream.is_relayed or target == stream.peer or (address := self._address_of(target)) is None:
            await send_status(stream, "unreachable")
        elif self._streams.total() >= MAX_RELAYED or self._streams[stream.peer] >= MAX_RELAYED_PER_CALLER:
            self._driver.gossip.drops[Drop.TOO_MANY_RELAYED] += 1
            await send_status(stream, "busy")
        else:
            await self._relay(stream, target, address)

    def _address_of(self, peer: PeerId) -> Address | None:
        """Return the address of a live member that this node reaches without the help of another."""
        member = self._driver.gossip.membership.members.get(peer)
        if member is None or not member.alive or member.witness is not None or not is_admitted(self._driver, peer):
            return None
        return member.address

    async def _relay(self, stream: Stream, target: PeerId, address: Address) -> None:
        async def accept() -> None:
            await send_status(stream, "ok")
            await self._transport.relay_stream(_ThrottledStream(stream, self._limiter), address)

        self._streams[stream.peer] += 1
        task = asyncio.create_task(accept())
        try:
            while is_admitted(self._driver, stream.peer) and is_admitted(self._driver, target):
                await asyncio.wait({task}, timeout=CHECK_INTERVAL)
                if task.done():
                    return task.result()
        finally:
            self._streams -= Counter([stream.peer])  # this also drops a count of zero
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


class _ThrottledStream(Stream):
    def __init__(self, stream: Stream, limiter: RateLimiter) -> None:
        self.peer = stream.peer
        self.address = stream.address
        self._stream = stream
        self._limiter = limiter

    async def send(self, message: bytes) -> None:
        await self._pause_for(message)
        await self._stream.send(message)

    async def receive(self) -> bytes:
        message = await self._stream.receive()
        await self._pause_for(message)
        return message

    async def close(self) -> None:
        await self._stream.close()

    async def _pause_for(self, message: bytes) -> None:
        await asyncio.sleep(self._limiter.spend(None, max(len(message), MIN_CHARGE), time.monotonic()))
