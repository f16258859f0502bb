"""Replaces the API's unix socket on Windows, where Python has none, with a loopback port and a private file.

The file has the socket's path, and contains the port and a random key. The server holds a lock on it while it runs.
Any user can connect to the port, or take it after a crash, so both sides first prove that they know the key:

    client -> server   a nonce
    server -> client   a nonce, HMAC-SHA256(key, "server" + both nonces)
    client -> server   HMAC-SHA256(key, "client" + both nonces), and then HTTP

The key is never sent, and each listener has its own. This module has the client; `loopback_listener` has the server.
"""

from __future__ import annotations

import errno
import hmac
import os
import socket
import struct
from http.client import HTTPConnection
from typing import Any

from kairos_core.system.files import lock, open_private

SIZE = 32
"""Bytes in the key, in a nonce and in a proof."""

FILE = struct.Struct(f"!H{SIZE}s")


def proof(key: bytes, side: bytes, nonces: bytes) -> bytes:
    """Return the bytes with which `client` or `server` shows that it knows the key."""
    return hmac.digest(key, side + nonces, "sha256")


def read_address(path: str) -> tuple[int, bytes]:
    """Return the port and key of a running server. Raises OSError; ConnectionRefusedError if the server has exited."""
    with open(path, "rb", opener=open_private) as file:
        try:
            lock(file.fileno(), shared=True)
        except BlockingIOError:
            if len(content := file.read(FILE.size + 1)) == FILE.size:
                return FILE.unpack(content)
    raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")


class LoopbackConnection(HTTPConnection):
    """An HTTP connection that authenticates the server before it sends a request.

    As with a unix socket, `connect` does not wait for a busy server. The handshake is part of the first request.
    """

    def __init__(self, path: str, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path
        self._key = b""

    def connect(self) -> None:
        port, self._key = read_address(self._path)
        self.sock = socket.create_connection(("127.0.0.1", port), self.timeout)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, data: Any) -> None:
        if self.sock is None:
            self.connect()
        if self._key:
            self._authenticate()
            self._key = b""
        super().send(data)

    def _authenticate(self) -> None:
        ours = os.urandom(SIZE)
        self.sock.sendall(ours)
        with self.sock.makefile("rb") as stream:
            answer = stream.read(2 * SIZE)
        nonces = ours + answer[:SIZE]
        if not hmac.compare_digest(answer[SIZE:], proof(self._key, b"server", nonces)):
            self.close()
            raise ConnectionAbortedError(errno.ECONNABORTED, "the program on its port did not authenticate itself")
        self.sock.sendall(proof(self._key, b"client", nonces))
