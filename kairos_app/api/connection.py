"""Extends uvicorn's HTTP connection with time limits, and with a flag for requests from the unix socket."""

from __future__ import annotations

import asyncio
import json
import socket
from typing import cast

import h11
from uvicorn.protocols.http.h11_impl import H11Protocol

from kairos_sdk.system.sockets import limit_unacknowledged

SLOW_REQUEST = 15.0
"""Seconds in which a whole request must arrive. Prevents Slowloris attacks, which never finish a request."""

SLOW_READER = 20.0
"""Seconds in which a client must read pending output (at most 64 KiB). Stalled clients hold memory and connections."""

MAX_CONNECTIONS = 128
"""Concurrent TCP connections; further ones are closed immediately, so that other users cannot use up the node's file
descriptors. The unix socket has no limit, so root's commands always get through."""

INTERNET = (socket.AF_INET, socket.AF_INET6)


class Connection(H11Protocol):
    """An HTTP/1.1 connection with a deadline. `scope["state"]["local"]` is True on a unix socket."""

    is_authenticated = False
    """Whether the client has passed the handshake that replaces the unix socket on Windows."""

    _deadline: asyncio.TimerHandle | None = None
    _read_deadline: asyncio.TimerHandle | None = None  # the deadline of a client that has stopped reading

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the kind of socket, and start the deadline of the first request."""
        transport = cast("asyncio.Transport", transport)  # always a stream transport in this server
        sock = transport.get_extra_info("socket")
        is_unix = sock is not None and sock.family not in INTERNET
        self.app_state = {"local": is_unix or self.is_authenticated}
        super().connection_made(transport)
        transport.set_write_buffer_limits(high=0)  # pause writing as soon as the kernel's buffer is full
        if sock is not None and not self.is_local:
            # The kernel buffers megabytes for a stalled client, so a quiet event stream would only pause after days.
            limit_unacknowledged(sock, SLOW_READER)
        self._watch_request()
        others = (each for each in self.connections if isinstance(each, Connection) and each is not self)
        if not self.is_local and sum(not each.is_local for each in others) >= MAX_CONNECTIONS:
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the connection's timers when the connection is closed."""
        self._finish_request()
        self._cancel_read_deadline()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Process received bytes. More bytes do not extend the deadline of an incomplete request."""
        super().data_received(data)
        if self.conn.their_state in (h11.IDLE, h11.SEND_BODY):
            self._watch_request()
        else:
            self._finish_request()

    def pause_writing(self) -> None:
        """Start a timer that aborts the connection if the client does not resume reading; close() would hang."""
        super().pause_writing()
        if self._read_deadline is None:
            self._read_deadline = self.loop.call_later(SLOW_READER, self.transport.abort)

    def resume_writing(self) -> None:
        """Cancel the timer for a stalled client, because the client has read all pending bytes."""
        super().resume_writing()
        self._cancel_read_deadline()

    def send_400_response(self, msg: str) -> None:
        """Answer invalid HTTP with 400; if a response has already started, abort the connection instead."""
        if self.conn.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            self.transport.abort()
            return
        body = json.dumps({"error": {"code": "bad_request", "message": msg}}).encode()
        headers = [
            ("content-type", "application/json"),
            ("content-length", str(len(body))),
            ("connection", "close"),
        ]
        for event in (
            h11.Response(status_code=400, headers=headers),
            h11.Data(data=body),
            h11.EndOfMessage(),
        ):
            self.transport.write(self.conn.send(event) or b"")
        self.transport.close()

    @property
    def is_local(self) -> bool:
        """True if this connection came through the unix socket."""
        return self.app_state["local"] is True

    def _watch_request(self) -> None:
        if self._deadline is None:
            self._deadline = self.loop.call_later(SLOW_REQUEST, self.transport.abort)

    def _cancel_read_deadline(self) -> None:
        if self._read_deadline is not None:
            self._read_deadline.cancel()
            self._read_deadline = None

    def _finish_request(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
