"""Dials a peer over TCP and reliable UDP, and uses the first connection that completes its TLS handshake.

TCP gets a head start, as IPv6 does in Happy Eyeballs (RFC 8305), because it performs better.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from kairos_core import Address
from kairos_transport_tls.handshake import Connection, TlsConnection
from kairos_transport_tls.sockets import from_kernel
from kairos_transport_tls.tcp_dial import SocketAddress, connected

if TYPE_CHECKING:
    from kairos_transport_tls.reliable_udp.endpoint import UdpEndpoint

HEAD_START = 0.3
"""Seconds for TCP to connect before UDP is tried too. Raising it delays peers that are unreachable by TCP; lowering it
sends needless datagrams on high-latency paths."""

HANDSHAKE_START = 5.0
"""Seconds for the TLS handshake over TCP before UDP is tried too: proxies on some satellite and hotel networks accept
TCP on the peer's behalf. Lowering it connects sooner there, but causes duplicate handshakes on busy machines."""

type Secure = Callable[[Connection], Awaitable[TlsConnection]]
type Reached = tuple[TlsConnection, Address]

HANDSHAKE_ERRORS = (ssl.SSLError, ConnectionResetError, ConnectionAbortedError)
"""The errors of a failed TLS handshake. The peer was reached, so the other protocol need not be tried."""


class DialRace:
    """One attempt to connect to a peer, over both TCP and reliable UDP. The callback `secure` runs the TLS handshake,
    and closes the connection on failure."""

    def __init__(self, targets: Sequence[SocketAddress], secure: Secure, exchange: Callable[[], UdpEndpoint]) -> None:
        self._targets = targets
        self._secure = secure
        self._exchange = exchange
        self._tcp_connect_done = asyncio.Event()

    async def run(self, seconds: float, head_start: float) -> Reached:
        """Return the first TLS connection to be established. If both TCP and UDP fail, raise the OSError from TCP."""
        runners = [by_tcp := asyncio.create_task(self._by_tcp(seconds))]
        winner = None
        try:
            await self._hold_back(by_tcp, head_start)
            if not _has_reached(by_tcp):
                runners.append(asyncio.create_task(self._by_udp(by_tcp)))
                await asyncio.wait(runners, return_when=asyncio.FIRST_COMPLETED)
                if not any(map(_has_reached, runners)):
                    await asyncio.wait(runners)
            winner = next(filter(_has_reached, runners), by_tcp)
            return winner.result()
        finally:
            await _cancel(each for each in runners if each is not winner)

    async def _hold_back(self, by_tcp: asyncio.Task[Reached], head_start: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(head_start):
                await self._tcp_connect_done.wait()
            await asyncio.wait([by_tcp], timeout=HANDSHAKE_START)

    async def _by_tcp(self, seconds: float) -> Reached:
        try:
            connection, target = await connected(self._targets, seconds)
        finally:
            self._tcp_connect_done.set()
        return await self._secure(connection), from_kernel(target)

    async def _by_udp(self, by_tcp: asyncio.Task[Reached]) -> Reached:
        addresses = [from_kernel(target) for target in self._targets]
        driver, source = await self._exchange().open(addresses, is_last_way=by_tcp.done)
        return await self._secure(driver), source


def _has_reached(runner: asyncio.Task[Reached]) -> bool:
    """Return True if a connection attempt reached the peer, even if the TLS handshake then failed."""
    return runner.done() and (runner.exception() is None or isinstance(runner.exception(), HANDSHAKE_ERRORS))


async def _cancel(losers: Iterable[asyncio.Task[Reached]]) -> None:
    """Cancel the connection attempts that lost the race, and close any that have connected in the meantime."""
    tasks = list(losers)
    for each in tasks:
        each.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if not isinstance(outcome, BaseException):
            outcome[0].abort()
