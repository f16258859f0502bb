"""Reads and writes the HTTP/1.1 messages of one connection, with the parser h11."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import h11

from kairos_apps.proxy.connector import Streams
from kairos_apps.proxy.names import Headers

MAX_HEAD = 256 << 10
"""Bytes in the headers of a message. The cookies of single sign-on can have tens of kilobytes."""

CHUNK = 64 << 10
"""Bytes that are read at once. The next ones are read only when the other side has taken these."""

FAILURES = (OSError, h11.ProtocolError)
"""The errors that the methods of `HttpConnection` raise."""

_HOP_BY_HOP = {
    "connection",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "upgrade",
}  # RFC 9110, 7.6.1
_FRAMING = {"content-length", "transfer-encoding", "host"}


class HttpConnection:
    """One end of a connection. `role` is h11.CLIENT or h11.SERVER."""

    def __init__(self, role: type[h11.CLIENT] | type[h11.SERVER], streams: Streams) -> None:
        self.state = h11.Connection(role, max_incomplete_event_size=MAX_HEAD)
        self.reader, self.writer = streams

    async def receive(self) -> object:
        """Return the next event of h11."""
        while (event := self.state.next_event()) is h11.NEED_DATA:
            self.state.receive_data(await self.reader.read(CHUNK))
        return event

    async def send(self, event: h11.Event) -> None:
        """Send an event, and wait while the other side does not read."""
        self.writer.write(self.state.send(event) or b"")
        await self.writer.drain()

    async def copy_body(self, target: HttpConnection) -> None:
        """Pass on the rest of the current message as it arrives."""
        while isinstance(event := await self.receive(), h11.Data):
            await target.send(event)
        if not isinstance(event, h11.EndOfMessage):
            raise ConnectionResetError
        await target.send(h11.EndOfMessage())  # without trailers, which an HTTP/1.0 client cannot take

    async def until_closed(self) -> None:
        """Return if the other side closes the connection while it waits for a response."""
        if data := await self.reader.read(CHUNK):
            self.state.receive_data(data)  # its next request
            await asyncio.Event().wait()

    def start_next(self) -> bool:
        """Prepare for another request. Return False if the connection cannot carry one."""
        if self.state.our_state is not h11.DONE or self.state.their_state is not h11.DONE:
            return False
        self.state.start_next_cycle()
        return True

    @property
    def is_open(self) -> bool:
        """False if the other side has closed an idle connection."""
        return not self.reader.at_eof() and not self.writer.is_closing()

    def abort(self) -> None:
        """Close the connection at once."""
        self.writer.transport.abort()

    @property
    def early_data(self) -> bytes:
        """The bytes that have arrived after the last message."""
        return self.state.trailing_data[0]


def text_headers(message: h11.Request | h11.Response | h11.InformationalResponse) -> Headers:
    """Return the headers as text, in their original case."""
    return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in message.headers.raw_items()]


def wire_headers(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    """Undo `text_headers`."""
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]


def header(headers: Headers, wanted: str) -> str:
    """Return the values of a header, whose name is given in lower case, or ""."""
    return ", ".join(value for name, value in headers if name.lower() == wanted)


def end_to_end(headers: Headers) -> Headers:
    """Return the headers that a proxy passes on. An upgrade to WebSocket is one of them."""
    named = {each.strip().lower() for each in header(headers, "connection").split(",")}
    dropped = _HOP_BY_HOP | (named - _FRAMING)
    if header(headers, "transfer-encoding"):
        dropped.add("content-length")  # RFC 9112, section 6.3
    kept = [(name, value) for name, value in headers if name.lower() not in dropped]
    if "upgrade" in named and header(headers, "upgrade").lower() == "websocket":
        kept += [("Connection", "Upgrade"), ("Upgrade", "websocket")]
    return kept


async def splice(client: HttpConnection, server: Streams, server_data: bytes = b"") -> None:
    """Copy bytes both ways, after CONNECT or an upgrade, until the server has finished. Raises OSError.

    `server_data` has already been read from the server.
    """
    server[1].write(client.early_data)
    client.writer.write(server_data)
    upload = asyncio.create_task(_upload(client.reader, server[1]))
    try:
        await _copy(server[0], client.writer)
    finally:
        upload.cancel()


async def _upload(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    try:
        await _copy(source, target)
        if target.can_write_eof():
            target.write_eof()
        else:  # TLS
            target.close()
    except OSError:
        target.transport.abort()


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    while data := await source.read(CHUNK):
        target.write(data)
        await target.drain()
