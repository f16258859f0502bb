"""Opens outbound TLS streams. One deadline covers DNS lookup, connecting, the TLS handshake and the first message."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from kairos_core import Address, NetworkKey, ProtocolError, Stream, TransportError, TransportHost
from kairos_transport_tls.contexts import Contexts, server_name
from kairos_transport_tls.dial_race import HANDSHAKE_ERRORS, HEAD_START, DialRace, Reached
from kairos_transport_tls.handshake import Connection, TlsConnection, start_tls
from kairos_transport_tls.splice import local_pair, splice
from kairos_transport_tls.stream import TlsStream
from kairos_transport_tls.tcp_dial import resolve

if TYPE_CHECKING:
    from kairos_transport_tls.reliable_udp.endpoint import UdpEndpoint

DIAL_TIME = 9.5
"""Timeout in seconds for a whole `connect`, below the 10 s that the interface promises. Less fails on slow links."""

MAX_REMEMBERED = 256
"""Maximum remembered addresses that were reachable only by UDP. These are dialed without a head start for TCP."""


class _Refused(TransportError):
    """The server aborted the TLS handshake, possibly because it does not know our network key."""


class Dialer:
    """Opens this node's outbound TLS streams to other nodes."""

    def __init__(self, host: TransportHost, contexts: Contexts, exchange: Callable[[], UdpEndpoint]) -> None:
        """Create a dialer.

        The callback `exchange` returns the reliable UDP endpoint, which is the fallback for TCP.
        """
        self._host = host
        self._contexts = contexts
        self._exchange = exchange
        self._without_tcp: dict[Address, None] = {}  # last reached by reliable UDP
        self._dials: set[asyncio.Task[TlsStream]] = set()
        self._outbound: set[TlsStream] = set()
        self._splices: set[asyncio.Task[None]] = set()

    async def connect(self, address: Address) -> TlsStream:
        """Open a TLS stream to `address`. Raises TransportError if that fails or the dialer is closed meanwhile."""
        return await self._run(self._dial(address), address)

    async def connect_through(self, carrier: Stream) -> TlsStream:
        """Open a TLS stream inside another stream; see `Transport.connect_through`. Raises TransportError."""
        return await self._run(self._dial_through(carrier), carrier.address)

    async def _run(self, work: Coroutine[Any, Any, TlsStream], address: Address) -> TlsStream:
        dial = asyncio.create_task(work)
        self._dials.add(dial)
        dial.add_done_callback(self._dials.discard)
        try:
            return await dial
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            if caller is not None and not caller.cancelling():
                raise TransportError(f"cannot reach {address}: the transport was closed while connecting") from None
            if dial.done() and not dial.cancelled() and dial.exception() is None:
                # The stream was ready just when the caller was cancelled: no other task will close it.
                await dial.result().close()
            raise

    async def close(self) -> None:
        """Cancel the streams that are being opened, and close the open ones."""
        for dial in self._dials:
            dial.cancel()
        await asyncio.gather(*self._dials, return_exceptions=True)
        await asyncio.gather(*(stream.close() for stream in self._outbound))
        for task in self._splices:
            task.cancel()
        await asyncio.gather(*self._splices, return_exceptions=True)

    async def _dial(self, address: Address) -> TlsStream:
        # Try the current key, then the join key, which does not depend on the clock. Other epochs are pointless:
        # adjacent ones accept each other, so a server that refuses the current key has a very different clock.
        current, *_, join = self._host.network_keys()
        try:
            async with asyncio.timeout(DIAL_TIME):
                try:
                    return await self._open(address, current)
                except _Refused:
                    return await self._open(address, join)
        except TimeoutError:
            raise TransportError(
                f"cannot reach {address}: no answer within {DIAL_TIME:g} s. Check that the machine is up "
                f"and that its firewall allows port {address.port}"
            ) from None

    async def _dial_through(self, carrier: Stream) -> TlsStream:
        key = self._host.network_keys()[0]  # a peer that answers pings accepts the current key
        context = self._contexts.client(key)
        try:
            async with asyncio.timeout(DIAL_TIME):
                inner, outer = await local_pair()
                task = asyncio.create_task(splice(carrier, outer))
                self._splices.add(task)
                task.add_done_callback(self._splices.discard)
                tls = await start_tls(inner, context, server_name(key))
                return await self._establish((tls, carrier.address), carrier.address, key, is_relayed=True)
        except TimeoutError:
            raise TransportError(f"the target did not answer within {DIAL_TIME:g} s. Check that it is up") from None
        except (*HANDSHAKE_ERRORS, TransportError) as error:
            raise TransportError(
                "the connection ended during the handshake with the target. `kairos status --verbose` there shows "
                "whether it refused this node"
            ) from error
        except OSError as error:
            raise TransportError(f"cannot connect to the target: {error.strerror or error}") from error

    async def _open(self, address: Address, key: NetworkKey) -> TlsStream:
        return await self._establish(await self._handshake(address, key), address, key, is_relayed=False)

    async def _establish(self, reached: Reached, address: Address, key: NetworkKey, *, is_relayed: bool) -> TlsStream:
        tls, source = reached
        try:
            stream = TlsStream(tls, source)
            if is_relayed:
                stream.mark_relayed()
            await self._greet(stream, address)
            self._contexts.check_accepted(server_name(key))
        except ProtocolError as error:
            tls.abort()
            raise TransportError(f"{address} does not speak a compatible Kairos protocol: {error}") from error
        except BaseException:
            tls.abort()
            raise
        self._outbound.add(stream)
        stream.when_lost(lambda: self._outbound.discard(stream))
        return stream

    async def _greet(self, stream: TlsStream, address: Address) -> None:
        try:
            await stream.greet()
            await stream.greeted()
        except TransportError as error:
            if stream.peer == self._host.identity.peer_id:
                raise TransportError(
                    f"the peer at {address} is this node itself, or a clone with the same identity"
                ) from error
            raise TransportError(
                f"{address} refused this node: it closed the connection during the handshake. Compare the tokens of "
                "both machines; `kairos status` on that machine shows the reason"
            ) from error

    async def _handshake(self, address: Address, key: NetworkKey) -> tuple[TlsConnection, Address]:
        def secure(connection: Connection) -> Awaitable[TlsConnection]:
            return start_tls(connection, self._contexts.client(key), server_name(key))

        try:
            race = DialRace(await resolve(address), secure, self._exchange)
            tls, source = await race.run(DIAL_TIME, 0.0 if address in self._without_tcp else HEAD_START)
        except TimeoutError:
            raise
        except (OSError, OverflowError, ValueError) as error:  # the last two: an invalid port or host name
            raise _explain(error, address) from error
        self._remember(address, tls)
        return tls, source

    def _remember(self, address: Address, tls: TlsConnection) -> None:
        self._without_tcp.pop(address, None)
        if tls.is_over_datagrams:
            self._without_tcp[address] = None
            if len(self._without_tcp) > MAX_REMEMBERED:
                del self._without_tcp[next(iter(self._without_tcp))]


def _explain(error: OSError | OverflowError | ValueError, address: Address) -> TransportError:
    if isinstance(error, ssl.SSLCertVerificationError):
        return TransportError(
            f"{address} is in another network: its certificate does not match this machine's token. Use the same "
            "token on both machines"
        )
    if isinstance(error, HANDSHAKE_ERRORS):
        return _Refused(f"{address} aborted the TLS handshake ({error}). It has another token, or is not Kairos")
    why = getattr(error, "strerror", None) or error
    return TransportError(f"cannot reach {address}: {why}. Check that Kairos listens on that address and port")
