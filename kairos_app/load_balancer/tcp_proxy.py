"""A small TCP load balancer: forwards each accepted connection to the first server that answers."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Sequence

from kairos_core.model import Address

MAX_CONNECTIONS = 128
"""Maximum concurrent connections; more are closed immediately. Each uses two of the agent's file descriptors."""

STAGGER = 0.25
"""Seconds until the next server is tried while the previous one has not answered. Source: RFC 8305, section 5."""

CONNECT_TIMEOUT = 5.0
"""Seconds that a client waits for any server. Raising it suits slower links, and delays the client's error."""

_CHUNK = 1 << 16

type Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def connect_first(servers: Sequence[Address], timeout: float) -> tuple[Address, Streams] | None:
    """Connect to the first server that answers, preferring earlier ones; None if none answers within `timeout`."""
    waiting = list(servers)
    attempts: dict[asyncio.Task[Streams], Address] = {}
    try:
        async with asyncio.timeout(timeout):
            while waiting or attempts:
                if waiting:
                    server = waiting.pop(0)
                    attempts[asyncio.create_task(asyncio.open_connection(server.host, server.port))] = server
                delay = STAGGER if waiting else None
                done, _ = await asyncio.wait(attempts, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    server = attempts.pop(attempt)
                    if attempt.exception() is None:
                        return server, attempt.result()
    except TimeoutError:
        pass
    finally:
        for attempt in attempts:
            if not attempt.cancel() and attempt.exception() is None:
                attempt.result()[1].transport.abort()
    return None


class Balancer:
    """Forwards each TCP connection to a server. `servers()` returns the possible servers, the preferred one first."""

    def __init__(self, servers: Callable[[], Sequence[Address]]) -> None:
        self._servers = servers
        self._connections: dict[asyncio.Task[None], Address | None] = {}

    async def run(self, listener: socket.socket) -> None:
        """Serve a non-blocking listener until cancelled; then close all connections, but not the listener."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                try:
                    client, _ = await asyncio.get_running_loop().sock_accept(listener)
                except OSError:  # out of file descriptors
                    await asyncio.sleep(STAGGER)
                    continue
                if len(self._connections) < MAX_CONNECTIONS:
                    task = tasks.create_task(self._serve(client))
                    self._connections[task] = None
                    task.add_done_callback(self._connections.pop)
                else:
                    client.close()
                await asyncio.sleep(0)  # an accept that need not wait does not yield

    @property
    def is_in_use(self) -> bool:
        """Whether any connection is open."""
        return bool(self._connections)

    def uses(self, server: Address) -> bool:
        """Return whether any connection is forwarded to this server."""
        return server in self._connections.values()

    def drop(self, server: Address) -> int:
        """Close the connections to a server, so that their clients connect again; return how many there were."""
        return sum(task.cancel() for task, used in self._connections.items() if used == server)

    async def _serve(self, connection: socket.socket) -> None:
        task = asyncio.current_task()
        assert task is not None
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.enter_context(connection)
            found = await connect_first(self._servers(), CONNECT_TIMEOUT)
            if found is None:
                return
            self._connections[task], server = found
            stack.callback(server[1].transport.abort)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client = await asyncio.open_connection(sock=connection)
            stack.callback(client[1].transport.abort)
            upload = asyncio.create_task(_copy(client[0], server[1]))
            stack.callback(upload.cancel)
            await _copy(server[0], client[1])


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Copy data in one direction of a connection, and forward the EOF. Any error aborts the target side."""
    target.transport.set_write_buffer_limits(high=0)  # after `drain`, the kernel has it all and abort loses nothing
    try:
        while data := await source.read(_CHUNK):
            target.write(data)
            await target.drain()
        target.write_eof()
    except OSError:
        target.transport.abort()
