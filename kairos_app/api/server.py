"""Serves the API inside the agent's event loop: one uvicorn server on a unix socket, TCP, or both.

Signal handlers, logging and the order of the shutdown stay with the agent.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path

import uvicorn
from starlette.types import ASGIApp
from uvicorn.server import ServerState

from kairos_app.api.app import build_app
from kairos_app.api.auth import MAX_HEAD, make_guard
from kairos_app.api.connection import INTERNET, Connection
from kairos_app.api.listener import inherited_listener, remove_socket, tcp_listener, unix_listener
from kairos_app.api.route import Route
from kairos_app.api.sessions import Sessions
from kairos_app.control.interface import Control
from kairos_core.errors import ControlError
from kairos_core.host.files import write_whole
from kairos_core.system import IS_WINDOWS
from kairos_sdk.host.blocking import finish_in_thread

__all__ = ["serve_http"]

GOODBYE = 2
"""Seconds that running requests may take to finish when the server stops."""


@dataclass(frozen=True, slots=True)
class Listen:
    """The addresses to serve: a unix socket, a TCP address (port 0: any), or both.

    The bearer token for TCP is written to `token_file`, with mode 0600. `names` are further host names that TCP clients
    use. With `activation`, a socket passed by systemd replaces the unix socket. `user` is the ID of the user who owns
    the unix socket, if not this process' user.
    """

    socket: Path | None = Path("/run/kairos/api.sock")
    tcp: tuple[str, int] | None = None
    token_file: Path = Path("/run/kairos/api.token")
    names: tuple[str, ...] = ()
    activation: bool = False
    user: int | None = None


@dataclass(frozen=True, slots=True)
class Served:
    """The addresses at which the running API listens (in the format of `--api`), and its TCP port."""

    endpoints: tuple[str, ...]
    port: int | None
    sessions: Sessions = field(default_factory=Sessions, repr=False, compare=False)
    state: ServerState = field(default_factory=ServerState, repr=False, compare=False)


@asynccontextmanager
async def serving(control: Control, listen: Listen, table: Sequence[Route] | None = None) -> AsyncIterator[Served]:
    """Serve the API until the context exits. `table` comes from `route_table`. Raises ControlError if listening fails.

    On exit, event streams end, running requests get `GOODBYE` seconds, and the socket and token file are removed.
    """
    with ExitStack() as stack:
        sockets = _open(listen, stack)
        tcp = next((sock for sock in sockets if sock.family in INTERNET), None)
        guard = make_guard(listen.token_file, tcp.getsockname()[0] if tcp else None, listen.names)
        if tcp:
            guard.sessions.listener = tcp.getsockname()[:2]
            await finish_in_thread(_write_token, listen.token_file, guard.token)
            stack.callback(listen.token_file.unlink, missing_ok=True)
        stopping = asyncio.Event()
        async with _running(build_app(control, guard, stopping, table), sockets, stopping) as server:
            endpoints = tuple(map(_endpoint, sockets))
            port = tcp.getsockname()[1] if tcp else None
            local: AbstractAsyncContextManager[None] = nullcontext()
            if IS_WINDOWS and listen.socket:
                from kairos_app.api.loopback_listener import serve_loopback  # noqa: PLC0415 - nodes never need it

                local = serve_loopback(listen.socket, server.authenticated_connection)
                endpoints = (f"unix://{listen.socket}", *endpoints)
            async with local:
                yield Served(endpoints, port, sessions=guard.sessions, state=server.server_state)


@asynccontextmanager
async def serve_http(app: ASGIApp, host: str, port: int, *, advice: str) -> AsyncIterator[None]:
    """Serve a plugin's ASGI app on its own TCP port until the context exits. The app must authenticate its clients.

    The API's limits on connections and slow clients apply. Raises ControlError with `advice` if listening fails.
    """
    with tcp_listener(host, port, advice=advice) as listener:
        async with _running(app, [listener], asyncio.Event()):
            yield


@asynccontextmanager
async def _running(app: ASGIApp, sockets: list[socket.socket], stopping: asyncio.Event) -> AsyncIterator[_Server]:
    server = _Server(app, stopping)
    # A separate task, so that cancelling the body of the context does not cancel the server.
    running = asyncio.create_task(server.serve(sockets=sockets), name="api")
    try:
        await server.wait_started(running)
        yield server
    finally:
        stopping.set()
        await running
        await server.finish()


class _Server(uvicorn.Server):
    """Uvicorn's server without its signal handlers, and without its ten wake-ups a second."""

    def __init__(self, app: ASGIApp, stopping: asyncio.Event) -> None:
        config = uvicorn.Config(
            app,
            http=Connection,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,  # never trust a header for the client's address
            server_header=False,
            date_header=False,  # set by AuthMiddleware: uvicorn's version needs a wake-up each second
            workers=1,
            h11_max_incomplete_event_size=MAX_HEAD,
            timeout_graceful_shutdown=GOODBYE,
        )
        super().__init__(config)
        self._stopping = stopping
        self._ready = asyncio.Event()

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Install no signal handlers, because the agent handles signals itself."""
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start listening, and signal readiness."""
        await super().startup(sockets=sockets)
        self._ready.set()

    def authenticated_connection(self) -> Connection:
        """Return the protocol for a client that has the same rights as those of a unix socket."""
        connection = Connection(self.config, self.server_state, {})
        connection.is_authenticated = True
        return connection

    async def main_loop(self) -> None:
        """Wait until the server is asked to stop."""
        await self._stopping.wait()

    async def wait_started(self, running: asyncio.Task[None]) -> None:
        """Wait until the server accepts requests. Raises the server's error if it failed to start."""
        ready = asyncio.create_task(self._ready.wait())
        try:
            await asyncio.wait({ready, running}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            ready.cancel()
        if running.done():
            running.result()

    async def finish(self) -> None:
        """Cancel requests that still run after the shutdown grace period, so that the event loop can close cleanly."""
        for connection in list(self.server_state.connections):
            connection.transport.abort()
        tasks = list(self.server_state.tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _open(listen: Listen, stack: ExitStack) -> list[socket.socket]:
    sockets: list[socket.socket] = []
    passed = inherited_listener(os.environ) if listen.activation else None
    if passed:
        sockets.append(stack.enter_context(passed))
    elif listen.socket and not IS_WINDOWS:
        sockets.append(stack.enter_context(unix_listener(listen.socket, listen.user)))
        stack.callback(remove_socket, listen.socket, listen.socket.lstat())
    if listen.tcp:
        sockets.append(stack.enter_context(tcp_listener(*listen.tcp)))
    if not (sockets or listen.socket):
        raise ControlError("the API has no address to listen on. Configure a Unix socket or a TCP address.")
    return sockets


def _write_token(path: Path, token: str) -> None:
    """Write the API token atomically to a file that only the current user can read."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_whole(path, f"{token}\n".encode())
    except OSError as error:
        raise ControlError(f"cannot write the API token to {path}: {error.strerror}. Give another path.") from None


def _endpoint(sock: socket.socket) -> str:
    if sock.family not in INTERNET:
        return f"unix://{sock.getsockname()}"
    host, port = sock.getsockname()[:2]
    return f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}"
