"""Two ways to a peer, TCP and a pipe over datagrams: the first whose TLS handshake is done is taken.

TCP gets a head start, as IPv6 does in Happy Eyeballs (RFC 8305): where it works it is better, and an older version
knows nothing else.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, TypeAlias

from kairos_core import Address
from kairos_transport_tls.handshake import Connection, Lane
from kairos_transport_tls.sockets import from_kernel
from kairos_transport_tls.tcp_dial import SocketAddress, connected

if TYPE_CHECKING:
    from kairos_transport_tls.reliable_udp.endpoint import Exchange

HEAD_START = 0.3
"""Seconds for TCP to connect before datagrams are sent too. Raising it makes those wait whom no TCP reaches; lowering
it sends datagrams in vain on long paths."""

HANDSHAKE_START = 5.0
"""Seconds for the TLS handshake once TCP has connected: some satellite links and hotels connect in the peer's place.
Lowering it reaches peers sooner there, and lets busy machines shake hands twice."""

Secure: TypeAlias = Callable[[Connection], Awaitable[Lane]]
Reached: TypeAlias = tuple[Lane, Address]

ENDED = (ssl.SSLError, ConnectionResetError, ConnectionAbortedError)
"""How a TLS handshake fails: the peer was reached, so there is no need to try another way."""


class Race:
    """One dial. `secure` shakes hands on a connection, or closes it."""

    def __init__(self, targets: Sequence[SocketAddress], secure: Secure, exchange: Callable[[], Exchange]) -> None:
        self._targets, self._secure, self._exchange = targets, secure, exchange
        self._has_tcp_news = asyncio.Event()

    async def run(self, seconds: float, head_start: float) -> Reached:
        """Return the first lane that is ready. Raises OSError: that of TCP when no way leads to the peer."""
        runners = [by_tcp := asyncio.create_task(self._by_tcp(seconds))]
        winner = None
        try:
            await self._hold_back(by_tcp, head_start)
            if not _has_reached(by_tcp):
                runners.append(asyncio.create_task(self._by_pipe(by_tcp)))
                await asyncio.wait(runners, return_when=asyncio.FIRST_COMPLETED)
                if not any(map(_has_reached, runners)):
                    await asyncio.wait(runners)
            winner = next(filter(_has_reached, runners), by_tcp)
            return winner.result()
        finally:
            await _call_off(each for each in runners if each is not winner)

    async def _hold_back(self, by_tcp: asyncio.Task[Reached], head_start: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(head_start):
                await self._has_tcp_news.wait()
            await asyncio.wait([by_tcp], timeout=HANDSHAKE_START)

    async def _by_tcp(self, seconds: float) -> Reached:
        try:
            connection, target = await connected(self._targets, seconds)
        finally:
            self._has_tcp_news.set()
        return await self._secure(connection), from_kernel(target)

    async def _by_pipe(self, by_tcp: asyncio.Task[Reached]) -> Reached:
        addresses = [from_kernel(target) for target in self._targets]
        carrier, source = await self._exchange().open(addresses, is_last_way=by_tcp.done)
        return await self._secure(carrier), source


def _has_reached(runner: asyncio.Task[Reached]) -> bool:
    """Say whether a way has led to the peer, whatever the peer said."""
    return runner.done() and (runner.exception() is None or isinstance(runner.exception(), ENDED))


async def _call_off(losers: Iterable[asyncio.Task[Reached]]) -> None:
    """End what is still under way, and close what was ready at the same moment."""
    tasks = list(losers)
    for each in tasks:
        each.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if not isinstance(outcome, BaseException):
            outcome[0].abort()
