"""The connection of this node to one relay: made anew whenever it ends, and watched while nothing is sent."""

from __future__ import annotations

import asyncio
import errno
import logging
import random
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

from kairos_core import TCP_NOTSENT_LOWAT, Address, ProtocolError
from kairos_discovery_relay.client.credentials import Credentials
from kairos_discovery_relay.client.hosts import MAX_MEMBERS
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import CHALLENGE_SIZE, MAGIC, Frame, FrameReader, Kind, Purpose, encode_frame
from kairos_discovery_relay.known import is_local

log = logging.getLogger("kairos.discovery.relay")

Streams: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]

GREETING = 10.0
"""Seconds until a relay must have answered. Raising it lets a slower one in, and holds up the next attempt."""

CHALLENGE = 4.0
"""Seconds until the challenge has come on an open connection. A relay that speaks TLS sends none without: then the next
attempt is with TLS."""

MAX_ADDRESSES = 4
"""Addresses of a relay's name that are tried, each for its share of half that time: IPv6 may lead nowhere."""

PING = 25.0
"""Seconds between two PINGs; when nothing has come since the last one, the connection is dead. Raising it costs less,
and finds a dead relay later; many NATs forget a connection that is idle for some minutes."""

UNACKNOWLEDGED = 10.0
"""Seconds for which sent bytes may wait for their acknowledgement (TCP_USER_TIMEOUT): while there is traffic, this
finds a dead relay sooner than the PINGs."""

WAITING = 256 << 10
"""Bytes that wait for a relay before datagrams are dropped, as any full router does. Raising it loses less in bursts,
and makes the probes of the gossip wait behind more."""

UNSENT = 128 << 10
"""Bytes that the kernel takes before it can send them (TCP_NOTSENT_LOWAT), for the same reason."""

RETRY_SHARE, MIN_RETRY, MAX_RETRY = 0.05, 0.5, 30.0
"""The pause before the next attempt to connect, as a share of the time that the relay has been away, and its bounds in
seconds; up to twice as much by chance, so that a relay that starts again is not met by all its members at once. Raising
the share spares a relay that is gone, and finds one that is back later."""

CHUNK = 1 << 18


class Link:
    """The connection to one relay. `receive` takes its frames, and may raise ProtocolError.

    Only a relay that `is_configured` on this machine may resolve to a local address.
    """

    def __init__(
        self,
        relay: str,
        credentials: Credentials,
        receive: Callable[[Link, Frame], None],
        *,
        is_configured: bool = True,
    ) -> None:
        self.relay = relay
        self.members: set[bytes] = set()
        """The other members that are at this relay now."""
        self.round_trip = float("inf")
        """Seconds to the relay and back."""
        self.error = "it has not answered yet"
        self.heard_from: dict[bytes, float] = {}
        """When the last datagrams of each member came from here."""
        self._address, self._is_configured = Address.parse(relay), is_configured
        self._credentials, self._receive = credentials, receive
        self._transport: asyncio.WriteTransport | None = None
        self._pinged = self._heard = 0.0
        self._tls: ssl.SSLContext | None = None

    @property
    def is_up(self) -> bool:
        """Whether this node is in its room at the relay."""
        return self._transport is not None

    def send(self, frame: Frame) -> None:
        """Send a frame. Raises ProtocolError (relay_slow) when too much waits already."""
        if self._transport is None or self._transport.get_write_buffer_size() > WAITING:
            raise ProtocolError(RelayDrop.SLOW)
        self._transport.write(encode_frame(frame))

    async def run(self, dropped: Callable[[str], None]) -> None:
        """Stay connected until cancelled."""
        up_at = time.monotonic()
        while True:
            try:
                await self._take_part()
                self.error = "it has ended the connection"
            except ProtocolError as error:
                dropped(error.drop)
                self.error = "what answers there is no relay, or one of another version"
            except TimeoutError:
                self.error = "it does not answer"
            except OSError as error:
                self.error = error.strerror or str(error)
            log.info("not connected to the relay %s: %s", self.relay, self.error)
            up_at = max(up_at, self._heard)
            pause = min(max(RETRY_SHARE * (time.monotonic() - up_at), MIN_RETRY), MAX_RETRY)
            await asyncio.sleep(pause * random.uniform(1, 2))  # noqa: S311 - no secret

    async def _take_part(self) -> None:
        reader, writer = await self.connect(Purpose.MEMBER)
        watch = asyncio.create_task(self._watch(writer))
        try:
            self._transport, self._heard = writer.transport, time.monotonic()
            log.info("connected to the relay %s", self.relay)
            frames = FrameReader()
            while data := await reader.read(CHUNK):
                self._heard = time.monotonic()
                for frame in frames.feed(data):
                    self._take(frame)
        finally:
            watch.cancel()
            self._transport, self.round_trip = None, float("inf")
            self.members.clear()
            self.heard_from.clear()
            writer.transport.abort()

    async def connect(self, purpose: Purpose, receiver: bytes = bytes(8), call: bytes = bytes(16)) -> Streams:
        """Open a connection to the relay and say hello. Raises OSError, ProtocolError (relay_malformed)."""
        async with asyncio.timeout(GREETING):
            reader, writer = await self._open()
            try:
                _tune(writer.get_extra_info("socket"))
                challenge = await self._challenge(reader)
                writer.write(self._credentials.hello(challenge[len(MAGIC) :], purpose, receiver, call))
            except BaseException:
                writer.transport.abort()
                raise
        return reader, writer

    async def _open(self) -> Streams:
        """Connect to the first address of the relay that answers. Raises OSError."""
        host, port = self._address.host, self._address.port
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        addresses = list(dict.fromkeys(str(name[0]) for *_, name in found))[:MAX_ADDRESSES]
        if not self._is_configured and any(map(is_local, addresses)):
            raise PermissionError(errno.EACCES, "it resolves to a local address. To allow that, add it to p2p.relays")
        failure: OSError = ConnectionRefusedError(errno.ECONNREFUSED, "its name has no address")
        for address in addresses:
            try:
                async with asyncio.timeout(GREETING / 2 / len(addresses)):
                    name = host if self._tls is not None else None
                    return await asyncio.open_connection(
                        address, port, limit=CHUNK, ssl=self._tls, server_hostname=name
                    )
            except (ssl.SSLError, ConnectionResetError):
                self._tls = None
                raise
            except OSError as error:
                failure = error
        raise failure

    async def _challenge(self, reader: asyncio.StreamReader) -> bytes:
        """Return the relay's challenge. Where none comes, the next attempt is with TLS, or without it again."""
        try:
            async with asyncio.timeout(CHALLENGE):
                challenge = await reader.readexactly(CHALLENGE_SIZE)
        except (TimeoutError, asyncio.IncompleteReadError) as error:
            self._tls = None if self._tls is not None else _any_certificate()
            raise ConnectionResetError(errno.ECONNRESET, "it does not greet") from error
        if not challenge.startswith(MAGIC):
            raise ProtocolError(RelayDrop.MALFORMED, "challenge")
        return challenge

    async def _watch(self, writer: asyncio.StreamWriter) -> None:
        """Send PINGs, and end the connection when nothing answers."""
        while True:
            self._pinged = time.monotonic()
            writer.write(encode_frame(Frame(Kind.PING)))
            await asyncio.sleep(PING)
            if self._heard < self._pinged:
                writer.transport.abort()

    def _take(self, frame: Frame) -> None:
        match frame.kind:
            case Kind.PING:
                with suppress(ProtocolError):  # one that sends PINGs and reads nothing gets no answers
                    self.send(Frame(Kind.PONG, data=frame.data))
            case Kind.PONG:
                self.round_trip = time.monotonic() - self._pinged
            case Kind.GONE:
                self.members.discard(frame.member)
            case Kind.HERE if len(self.members) < MAX_MEMBERS:
                self.members.add(frame.member)
                self._receive(self, frame)
            case _:
                self._receive(self, frame)


def _any_certificate() -> ssl.SSLContext:
    """Return a context that takes any certificate: a relay is a stranger in any case, and can read nothing.

    TLS is there for firewalls that let nothing else out.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _tune(connection: socket.socket) -> None:
    for option, value in ((socket.TCP_USER_TIMEOUT, int(UNACKNOWLEDGED * 1000)), (TCP_NOTSENT_LOWAT, UNSENT)):
        connection.setsockopt(socket.IPPROTO_TCP, option, value)
