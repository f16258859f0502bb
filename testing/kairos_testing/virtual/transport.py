"""The transport plugin of simulated machines: TCP and UDP without TLS, whose handshakes take a quarter of a run.

It admits the same peers as the real one, but keeps nothing secret. A client's first message has its peer ID and
proofs of its network keys, and the server answers with its peer ID.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

import msgpack

from kairos_core import (
    MAX_DATAGRAM,
    MAX_MESSAGE,
    Address,
    Drop,
    PeerId,
    Register,
    Settings,
    Stream,
    Transport,
    TransportError,
    TransportHost,
    hookimpl,
)
from kairos_testing.memory import key_proofs, refusal

DIAL_TIME = 8.0

DEAD_AFTER = 20.0
"""Seconds after which a stream to a silent machine ends."""


class PlainSettings(Settings):
    """The section `p2p.transport`. Only the first address in `listen` is used."""

    port: int = 7373
    listen: tuple[str, ...] = ("0.0.0.0",)


class PlainStream(Stream):
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, streams: set[PlainStream]) -> None:
        self.address = Address(*writer.get_extra_info("peername"))
        self._reader = reader
        self._writer = writer
        self._streams = streams
        self._size: int | None = None  # of the next message, so that a cancelled `receive` loses nothing
        streams.add(self)
        connection = writer.get_extra_info("socket")
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(DEAD_AFTER * 1000))

    async def send(self, message: bytes) -> None:
        if len(message) > MAX_MESSAGE:
            raise ValueError(f"a message of {len(message)} bytes is over the limit of {MAX_MESSAGE}")
        if self._writer.is_closing():
            raise TransportError(f"the stream to {self.address} has ended")
        self._writer.write(len(message).to_bytes(4) + message)

    async def receive(self) -> bytes:
        try:
            if self._size is None:
                self._size = int.from_bytes(await self._reader.readexactly(4))
            message = await self._reader.readexactly(self._size)
        except (OSError, EOFError) as error:
            raise TransportError(f"the stream to {self.address} has ended: {error}") from None
        self._size = None
        return message

    async def close(self) -> None:
        self._streams.discard(self)
        self._writer.close()


class PlainTransport(Transport):
    _host: TransportHost
    _datagrams: socket.socket

    def __init__(self, settings: PlainSettings) -> None:
        self._address = (settings.listen[0], settings.port)
        self._streams: set[PlainStream] = set()
        self._server: asyncio.Server | None = None

    async def start(self, host: TransportHost) -> int:
        self._host = host
        try:
            self._server = await asyncio.start_server(self._accept, *self._address)
        except OSError as error:
            raise TransportError(f"cannot listen on {self._address[0]}: {error.strerror}") from None
        address = self._server.sockets[0].getsockname()
        self._datagrams = socket.socket(type=socket.SOCK_DGRAM)
        self._datagrams.bind(address)
        asyncio.get_running_loop().add_reader(self._datagrams, self._receive)
        return int(address[1])

    def send(self, datagram: bytes, destination: Address) -> None:
        if self._server is None:
            return
        if len(datagram) > MAX_DATAGRAM:
            self._host.dropped(Drop.OVERSIZED)
            return
        with suppress(OSError):
            self._datagrams.sendto(datagram, (destination.host, destination.port))

    async def connect(self, address: Address) -> Stream:
        if self._server is None:
            raise TransportError(f"cannot reach {address}: the transport is not running")
        stream = None
        try:
            async with asyncio.timeout(DIAL_TIME):
                stream = PlainStream(*await asyncio.open_connection(address.host, address.port), self._streams)
                await stream.send(msgpack.packb([self._host.identity.peer_id.public_key, key_proofs(self._host)]))
                stream.peer = PeerId(await stream.receive())
        except BaseException as error:
            if stream is not None:
                await stream.close()
            if isinstance(error, OSError):
                raise TransportError(f"cannot reach {address}: {error}") from None
            raise
        return stream

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None
            asyncio.get_running_loop().remove_reader(self._datagrams)
            self._datagrams.close()
        for stream in list(self._streams):
            await stream.close()

    def _receive(self) -> None:
        data, source = self._datagrams.recvfrom(MAX_DATAGRAM)
        self._host.datagram_received(data, Address(*source))

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stream = PlainStream(reader, writer, self._streams)
        with suppress(TransportError):
            peer, proofs = msgpack.unpackb(await stream.receive())
            stream.peer = PeerId(peer)
            if (reason := refusal(stream.peer, proofs, self._host)) is None:
                await stream.send(self._host.identity.peer_id.public_key)
                self._host.stream_accepted(stream)
                return
            self._host.dropped(reason)
        await stream.close()


@hookimpl
def register_transport(register: Register[Transport]) -> None:
    register("plain", PlainTransport, settings=PlainSettings, section="p2p.transport")
