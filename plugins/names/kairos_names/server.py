"""Serves DNS on one address, over UDP and TCP (RFC 7766), with a bounded number of tasks.

Further queries wait in the kernel's buffers, and are dropped when those are full.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Any

from kairos_core import Address, NetworkError

type Answer = Callable[[bytes, bool], Awaitable[bytes | None]]
"""A query handler. It receives the query and True for UDP, and returns the answer or None."""

MAX_QUERY = 1232
"""Maximum bytes of a query. One question needs at most 271; the rest is for options."""

MAX_PENDING = 64
"""Maximum concurrent UDP queries, and TCP connections. More tolerate a slower upstream, but each uses a socket."""

CONNECTION_TIME = 10.0
"""Maximum lifetime of a TCP connection, in seconds. Idle clients can block others for this long."""


class DnsServer:
    """A UDP and TCP server that passes each DNS query to a handler and sends its answer."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self._tasks: set[asyncio.Task[None]] = set()
        self._throttle_lock = asyncio.Lock()

    @asynccontextmanager
    async def listening(self, address: Address) -> AsyncIterator[None]:
        """Serve DNS on an IPv4 address while the context is open. Entering the context may raise NetworkError."""
        with ExitStack() as sockets:
            try:
                udp = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                udp.bind((address.host, address.port))
                tcp = sockets.enter_context(socket.create_server((address.host, address.port)))
            except OSError as error:
                raise NetworkError(
                    f"cannot start the DNS server at {address}: {os.strerror(error.errno or 0)}"
                ) from None
            udp.setblocking(False)
            tcp.setblocking(False)
            self._start(self._receive(udp))
            self._start(self._accept(tcp))
            try:
                yield
            finally:
                for task in self._tasks:
                    task.cancel()
                await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _receive(self, udp: socket.socket) -> None:
        slots = asyncio.Semaphore(MAX_PENDING)
        while await slots.acquire():
            query, client = await asyncio.get_running_loop().sock_recvfrom(udp, MAX_QUERY)
            self._start(self._reply(udp, query, client)).add_done_callback(lambda _: slots.release())

    async def _reply(self, udp: socket.socket, query: bytes, client: tuple[str, int]) -> None:
        await self._throttle()
        if answer := await self._answer(query, True):
            with suppress(OSError):
                udp.sendto(answer, client)

    async def _accept(self, tcp: socket.socket) -> None:
        slots = asyncio.Semaphore(MAX_PENDING)
        while await slots.acquire():
            try:
                connection, _ = await asyncio.get_running_loop().sock_accept(tcp)
            except OSError:  # no file descriptor is left
                slots.release()
                await asyncio.sleep(1)
            else:
                self._start(self._serve_connection(connection)).add_done_callback(lambda _: slots.release())

    async def _serve_connection(self, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        writer.transport.set_write_buffer_limits(0)  # so that nothing is left to send after `drain`
        try:
            async with asyncio.timeout(CONNECTION_TIME):
                while (size := int.from_bytes(await reader.readexactly(2))) <= MAX_QUERY:
                    query = await reader.readexactly(size)
                    await self._throttle()
                    if not (answer := await self._answer(query, False)):
                        return
                    writer.write(len(answer).to_bytes(2) + answer)
                    await writer.drain()
        except OSError, EOFError:
            return
        finally:
            writer.transport.abort()

    async def _throttle(self) -> None:
        """Admit one query per event loop iteration, so that a query flood does not delay gossip."""
        async with self._throttle_lock:
            await asyncio.sleep(0)
