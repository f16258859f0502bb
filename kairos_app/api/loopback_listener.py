"""The server's side of the API's local socket on Windows. `kairos_app.api.loopback` describes the protocol."""

from __future__ import annotations

import asyncio
import errno
import hmac
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import cast

from kairos_app.api.loopback import FILE, SIZE, proof, read_address
from kairos_core.errors import ControlError
from kairos_core.system.files import lock, make_private_directory, open_private

MAX_HANDSHAKES = 64
"""Connections that have not authenticated yet. A further one replaces the oldest, so idle ones cannot keep the user
out, or use up the 512 sockets that an event loop can watch on Windows."""


@asynccontextmanager
async def serve_loopback(path: Path, make_protocol: Callable[[], asyncio.Protocol]) -> AsyncIterator[None]:
    """Give each authenticated connection to a new protocol, until the context exits. Raises ControlError."""
    key = os.urandom(SIZE)
    pending = list[asyncio.Transport]()
    with ExitStack() as stack:
        try:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            _publish(path, FILE.pack(listener.getsockname()[1], key), stack)
        except OSError as error:
            raise ControlError(f"cannot listen on {path}: {error.strerror}. Give the API another path.") from None
        loop = asyncio.get_running_loop()
        with closing(await loop.create_server(lambda: _Handshake(key, pending, make_protocol), sock=listener)):
            try:
                yield
            finally:
                for transport in pending:
                    transport.abort()


def _publish(path: Path, content: bytes, stack: ExitStack) -> None:
    """Write and lock the file for clients, replacing that of a server that has crashed. Raises OSError."""
    make_private_directory(path.parent)
    with suppress(FileNotFoundError, ConnectionRefusedError):
        read_address(str(path))
        raise OSError(errno.EADDRINUSE, "another bridge answers on this socket")
    path.unlink(missing_ok=True)
    descriptor = open_private(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    stack.callback(os.close, descriptor)
    stack.callback(path.unlink, missing_ok=True)
    os.write(descriptor, content)
    lock(descriptor, wait=True)  # a client may be testing the lock


class _Handshake(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(
        self, key: bytes, pending: list[asyncio.Transport], make_protocol: Callable[[], asyncio.Protocol]
    ) -> None:
        self._key = key
        self._pending = pending
        self._make_protocol = make_protocol
        self._received = self._nonces = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._pending.append(self._transport)
        if len(self._pending) > MAX_HANDSHAKES:
            self._pending.pop(0).abort()

    def connection_lost(self, exc: Exception | None) -> None:
        with suppress(ValueError):
            self._pending.remove(self._transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if len(self._received) >= SIZE and not self._nonces:
            self._nonces = self._received[:SIZE] + os.urandom(SIZE)
            self._transport.write(self._nonces[SIZE:] + proof(self._key, b"server", self._nonces))
        if len(self._received) < 2 * SIZE:
            return
        if not hmac.compare_digest(self._received[SIZE : 2 * SIZE], proof(self._key, b"client", self._nonces)):
            self._transport.abort()
            return
        self._pending.remove(self._transport)
        protocol = self._make_protocol()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if request := self._received[2 * SIZE :]:
            protocol.data_received(request)
