"""Runs the node's sync sessions over streams, with limits on sockets, time and data volume."""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Sequence
from contextlib import AsyncExitStack
from typing import Any

from kairos_core.errors import ProtocolError, TransportError
from kairos_core.gossip.wire import Message, Want, decode_message, encode_message
from kairos_core.host.memory import expect_large_buffers
from kairos_core.interfaces import Stream, Transport, TransportHost
from kairos_core.ledger.entry import SHORT_ID
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.node.dialer import WHOLE, Dial, SyncRequest, remember
from kairos_core.node.session import SyncSession
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.peer_services import request_service, requested_service
from kairos_core.runtime.relay_dialer import RelayDialer
from kairos_core.runtime.relay_service import RELAY_PREFIX, RelayService

logger = logging.getLogger(__name__)

SESSION_TIME = 30.0
"""Seconds that one session may take. Stops a peer that reads slowly from holding streams open."""

MAX_SESSIONS = 32
"""Maximum concurrent incoming sessions. Stops a member from exhausting our sockets."""

MAX_DIALS = 8
"""Maximum concurrent dials. A higher value connects to a large network sooner, with a larger burst of handshakes."""

DIAL_DELAY = 0.25
"""Seconds between the dials of addresses that were discovered together, as in RFC 8305. The first answer usually brings
the whole ledger, and makes the other handshakes unnecessary."""

KNOCKS = (0.2, 0.3, 0.5, 1.0, 1.0, 1.5, 1.5, 2.0, 2.0)
"""Seconds between hole-punching datagrams (about 400 bytes each) to a possible peer. Behind two NATs, both sides must
have sent before either receives anything, and either side may start late."""

KNOCKS_AGAIN = (5.0,)
"""The pauses for an address that was punched before: they keep the mapping in our NAT open."""

MAX_KNOCKED = 64
"""Maximum concurrent hole punches. Stops a list of forged addresses from making this node flood others."""

MUCH = 256
"""A request for more entries than this goes to only one peer at a time, so a joining node gets the ledger only once."""

OFFER_QUEUE_TIMEOUT = 5.0
"""Seconds that a full ledger comparison waits for the previous one to finish."""


class Sessions:
    """Opens streams to addresses from discovery or gossip, and answers the streams that peers open."""

    def __init__(
        self,
        driver: GossipDriver,
        transport: Transport,
        serve: Callable[[str, Stream], Awaitable[None]] = lambda _, stream: stream.close(),
    ) -> None:
        """Set up the sessions. When a peer requests a service, `serve` gets the service's name and the stream."""
        self._driver = driver
        self._transport = transport
        self._serve = serve
        self._dialer = driver.replica.dialler
        self._relay_dialer = RelayDialer(driver, transport, self._greet, self._spawn)
        self._relay_service = RelayService(driver, transport)
        self._port = 0
        self._is_running = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._punching: set[Address] = set()
        self._punched: dict[Address, bool] = {}
        self._slots = {is_heard: asyncio.Semaphore(MAX_DIALS) for is_heard in (False, True)}
        self._inbound = 0
        self._next_dial = 0.0
        self._open: set[Stream] = set()
        self._offering = asyncio.Lock()
        self._joining: Stream | None = None  # the stream that is sending us most of the ledger, if any

    async def start(self, host: TransportHost) -> int:
        """Start the transport, and return its port. Raises TransportError."""
        self._port = await self._transport.start(host)
        self._is_running = True
        return self._port

    def found(self, address: Address) -> None:
        """Dial a discovered address, unless its peer is already known or will become known through gossip."""
        self._driver.tick()
        self._driver.replica.found(address)
        self._driver.flush()

    async def dial_seeds(self, seeds: Sequence[Address], interval: float) -> None:
        """Treat the configured peer addresses as discovered, every `interval` seconds."""
        while seeds:
            for address in seeds:
                self.found(address)
            await asyncio.sleep(interval)

    def knock(self, address: Address) -> None:
        """Send NAT hole-punching datagrams to an address for a while. Connect only if a peer answers from there."""
        if address in self._punching or self._dialer.lives(address):
            return
        if len(self._punching) >= MAX_KNOCKED:
            self._driver.gossip.drops[Drop.TOO_MANY_SESSIONS] += 1
            return
        self._punching.add(address)
        self._spawn(self._punch(address, KNOCKS_AGAIN if address in self._punched else KNOCKS))

    async def _punch(self, address: Address, pauses: Sequence[float]) -> None:
        remember(self._punched, address, True)
        try:
            for pause in (*pauses, 0.0):
                self._driver.hail(address)
                await asyncio.sleep(pause)
                if self._dialer.lives(address):
                    self.found(address)
                    return
        finally:
            self._punching.discard(address)

    @property
    def can_add_paths(self) -> bool:
        return self._transport.can_add_paths

    def add_path(self, udp: socket.socket, remote: Address) -> Callable[[], None]:
        """Pass a connected socket to the transport (see `Transport.add_path`), and greet the member behind it."""
        close = self._transport.add_path(udp, remote)
        self.knock(remote)
        self.reconcile(remote)  # a peer that is alive through a relay learns a new address only from a stream
        return close

    def reconcile(self, address: Address, errand: SyncRequest = WHOLE) -> None:
        """Open a sync session to an address; see `Dialer.reconcile`."""
        self._dialer.reconcile(address, errand)
        self._driver.flush()

    def dial(self, dial: Dial) -> None:
        """Open an outgoing stream that the node's state machine has requested."""
        if self._is_running:
            self._spawn(self._dial(dial))

    def accept(self, stream: Stream) -> None:
        """Answer a stream that a peer opened."""
        if not self._is_running:
            self._spawn(stream.close())
            return
        if self._inbound >= MAX_SESSIONS:
            self._driver.gossip.drops[Drop.TOO_MANY_SESSIONS] += 1
            self._spawn(stream.close())
            return
        self._inbound += 1
        self._spawn(self._answer(stream))

    def hang_up(self, but: Collection[PeerId]) -> None:
        """Close the sessions with peers after the network secret has changed. Peers listed in `but` stay connected."""
        for stream in self._open:
            if stream.peer not in but:
                self._spawn(stream.close())

    async def open(self, peer: PeerId) -> Stream:
        """Open a stream to a member and exchange HELLOs; the caller closes it. Raises TransportError, ProtocolError."""
        stream = await self._connect_to_member(peer)
        try:
            await self._greet(stream)
        except BaseException:
            await stream.close()
            raise
        return stream

    async def sync_with(self, peer: PeerId) -> None:
        """Fetch the entries that only a member has, and send it those that it lacks. The caller limits the time.

        Raises TransportError, ProtocolError.
        """
        stream = await self._connect_to_member(peer)
        try:
            await self._begin(stream, await self._greet(stream), WHOLE)
        finally:
            await stream.close()

    async def _connect_to_member(self, peer: PeerId) -> Stream:
        member = self._driver.gossip.membership.members.get(peer)
        if member is None:
            raise TransportError(f"no address of the peer {peer.short} is known")
        return await self._relay_dialer.connect(member)

    async def open_service(self, peer: PeerId, name: str) -> Stream:
        """Open a stream to a service of a member; the caller closes it. Raises TransportError."""
        expect_large_buffers()
        try:
            async with asyncio.timeout(SESSION_TIME), AsyncExitStack() as on_error:
                stream = await self.open(peer)
                on_error.push_async_callback(stream.close)
                await request_service(stream, name)
                on_error.pop_all()
        except (ProtocolError, TimeoutError) as error:
            reason = str(error) or f"no answer within {SESSION_TIME:.0f} s"
            raise TransportError(f"cannot open the service {name!r} of the node {peer.short}: {reason}") from None
        return stream

    async def close(self) -> None:
        """Cancel all sessions."""
        self._is_running = False
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _dial(self, dial: Dial) -> None:
        try:
            if dial.errand is None:
                await self._stagger()
            async with self._slots[dial.is_heard]:
                if self._dialer.is_wanted(dial):
                    stream = await self._connect(dial)
                    await self._run(stream, self._initiate(stream, dial.errand))
        except TransportError as error:
            self._dialer.failed(dial, time.monotonic())
            logger.debug("no session with %s: %s", dial.address, error)
        finally:
            self._dialer.ended(dial)
            self._driver.flush()

    async def _connect(self, dial: Dial) -> Stream:
        """Connect to a dial's address. A sync with a member that answers only through another one is relayed."""
        alive = self._driver.gossip.membership.alive() if dial.is_heard else []
        owners = [member for member in alive if dial.address in member.candidates]
        if owners and all(member.witness for member in owners):
            return await self._relay_dialer.connect(owners[0])
        stream = await self._transport.connect(dial.address)
        self._dialer.connected(dial, stream.peer)
        return stream

    async def _stagger(self) -> None:
        now = time.monotonic()
        self._next_dial = min(max(self._next_dial + DIAL_DELAY, now - DIAL_DELAY), now + MAX_DIALS * DIAL_DELAY)
        await asyncio.sleep(self._next_dial - now)

    async def _answer(self, stream: Stream) -> None:
        try:
            await self._run(stream, self._respond(stream))
        finally:
            self._inbound -= 1

    async def _run(self, stream: Stream, work: Coroutine[Any, Any, str | None]) -> None:
        """Run a ledger sync, then any service that the connecting peer requests. Count protocol errors and timeouts."""
        drops = self._driver.gossip.drops
        self._open.add(stream)
        try:
            async with asyncio.timeout(SESSION_TIME):
                service = await work
            if service is not None:
                await self._run_service(service, stream)
        except ProtocolError as error:
            drops[error.drop] += 1
        except TimeoutError:
            drops[Drop.SLOW_PEER] += 1
        except TransportError as error:
            logger.debug("session with %s ended: %s", stream.peer.short, error)
        finally:
            self._open.discard(stream)
            await stream.close()

    async def _run_service(self, name: str, stream: Stream) -> None:
        expect_large_buffers()
        self._inbound -= 1  # service streams can last for days and have their own limit, so they use no session slot
        serve = self._relay_service.serve if name.startswith(RELAY_PREFIX) else self._serve
        try:
            await serve(name, stream)
        finally:
            self._inbound += 1

    async def _greet(self, stream: Stream) -> SyncSession:
        self._driver.tick()
        session = SyncSession(self._driver.replica, stream.peer)
        await stream.send(encode_message(session.hello(self._port)))
        answer = decode_message(await stream.receive())
        self._driver.tick()
        session.receive_hello(answer, lambda port: _address_for_datagrams(stream, port))
        if stream.is_relayed:
            self._driver.gossip.met_through(stream.peer, stream.address)
        self._driver.flush()
        return session

    async def _initiate(self, stream: Stream, errand: SyncRequest | None) -> None:
        session = await self._greet(stream)
        errand = session.choose(errand)
        if errand == WHOLE:
            await self._offer(stream, session)
        else:
            await self._begin(stream, session, errand)

    async def _begin(self, stream: Stream, session: SyncSession, errand: SyncRequest | None) -> None:
        for outgoing in session.begin(errand):
            await stream.send(encode_message(outgoing))
        await self._exchange(stream, session)

    async def _offer(self, stream: Stream, session: SyncSession) -> None:
        """Compare whole ledgers with one peer at a time, so that the same entries are not received twice."""
        try:
            async with asyncio.timeout(OFFER_QUEUE_TIMEOUT):
                await self._offering.acquire()
        except TimeoutError:
            await self._begin(stream, session, None)
            return
        try:
            await self._begin(stream, session, WHOLE)
        finally:
            self._offering.release()

    async def _respond(self, stream: Stream) -> str | None:
        """Answer an incoming sync session. If the peer requests a service instead, return the service's name."""
        session = await self._greet(stream)
        first = await stream.receive()
        if (service := requested_service(first)) is not None:
            return service
        try:
            await self._exchange(stream, session, first)
        finally:
            if self._joining is stream:
                self._joining = None
        return None

    def _bounded(self, outgoing: Message, stream: Stream) -> Message:
        """Allow only one large request for ledger entries at a time; replace other large requests with empty ones.

        A later ledger sync fetches the entries that are still missing.
        """
        if not isinstance(outgoing, Want) or len(outgoing.ids) <= MUCH * SHORT_ID:
            return outgoing
        if self._joining is not None or self._offering.locked():
            return Want(b"")
        self._joining = stream
        return outgoing

    async def _exchange(self, stream: Stream, session: SyncSession, first: bytes | None = None) -> None:
        """Answer the peer's messages until either side is done. `first` is a message that was already received."""
        while not session.is_over:
            message = decode_message(await stream.receive() if first is None else first)
            first = None
            try:
                self._driver.tick()
                for outgoing in session.receive(message):
                    if outgoing is None:
                        self._driver.flush()
                        await asyncio.sleep(0)
                    else:
                        await stream.send(encode_message(self._bounded(outgoing, stream)))
                    self._driver.tick()
            finally:
                self._driver.flush()


def _address_for_datagrams(stream: Stream, port: int) -> Address | None:
    """Return the UDP address of a peer from its stream and its reported port; None if the address is unknown."""
    if stream.is_relayed:
        return None
    if stream.address.is_detour:  # on a relayed address, each port belongs to a different peer or service
        return None
    # Behind a NAT, the port that a peer reports differs from its external port.
    return stream.address if stream.takes_datagrams else Address(stream.address.host, port)
