"""A relay on loopback, and raw protocol clients for it."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from kairos_discovery_relay.frames import (
    CHALLENGE_SIZE,
    MAGIC,
    Frame,
    FrameReader,
    Hello,
    Kind,
    Purpose,
    encode_frame,
    encode_hello,
)
from kairos_discovery_relay.server.limits import Limits
from kairos_discovery_relay.server.listening import Listen, relaying
from kairos_discovery_relay.server.relay import Relay

from kairos_core import Address

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))


def room_of(key: Ed25519PrivateKey) -> bytes:
    return key.public_key().public_bytes_raw()


def number(name: str) -> bytes:
    """Return a relay client ID that is easy to read in test output."""
    return name.encode().ljust(8, b".")


class Peer:
    """A raw client connection to a relay."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> None:
        self.reader, self.writer, self.name = reader, writer, name
        self._frames, self._waiting = FrameReader(), list[Frame]()

    async def receive(self) -> Frame:
        """Return the next frame. Raises EOFError if the relay has closed the connection."""
        while not self._waiting:
            data = await self.reader.read(1 << 18)
            if not data:
                raise EOFError
            self._waiting += self._frames.feed(data)
        return self._waiting.pop(0)

    def send(self, to: str, data: bytes, lane: int = 0) -> None:
        """Send a datagram through the relay to another client."""
        self.writer.write(encode_frame(Frame(Kind.DATAGRAMS, number(to), data, lane, len(data))))

    async def is_ended(self) -> bool:
        """Read until the connection closes."""
        try:
            while await self.reader.read(1 << 18):
                pass
        except ConnectionError:
            pass
        return True


class Site:
    """A running relay and its test clients."""

    def __init__(self, relay: Relay, port: int) -> None:
        self.relay, self.port = relay, port
        self.open: list[Peer] = []

    async def connect(self, name: str = "") -> tuple[Peer, bytes]:
        """Open a connection to the relay, and return it with the nonce of the relay's challenge."""
        peer = Peer(*await asyncio.open_connection("127.0.0.1", self.port, ssl=self._tls()), name)
        self.open.append(peer)
        challenge = await peer.reader.readexactly(CHALLENGE_SIZE)
        assert challenge.startswith(MAGIC)
        return peer, challenge.removeprefix(MAGIC)

    def _tls(self) -> ssl.SSLContext | None:
        """Return a TLS context that does not verify the certificate."""
        if self.relay.tls is None:
            return None
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    async def enter(self, name: str, key: Ed25519PrivateKey = KEY) -> Peer:
        """Connect to the relay as a member of the test network."""
        peer, nonce = await self.connect(name)
        peer.writer.write(encode_hello(Hello(Purpose.MEMBER, room_of(key), number(name)), nonce, key))
        peer.writer.write(encode_frame(Frame(Kind.PING, data=b"am I in?")))
        return peer

    async def stream(self, purpose: Purpose, name: str, to: str, call: bytes = bytes(16)) -> Peer:
        """Open or accept a stream."""
        peer, nonce = await self.connect(name)
        peer.writer.write(encode_hello(Hello(purpose, room_of(KEY), number(name), number(to), call), nonce, KEY))
        return peer

    async def meet(self, *names: str) -> list[Peer]:
        """Connect clients to the relay one by one, and wait until each client has been told about the others."""
        peers = []
        for name in names:
            peers.append(await self.enter(name))
            while (await peers[-1].receive()).kind != Kind.PONG:
                pass
            for peer in peers[:-1]:
                assert (await peer.receive()).kind == Kind.HERE
        return peers


Run = Callable[..., AbstractAsyncContextManager[Site]]


@asynccontextmanager
async def _running(tls: ssl.SSLContext | None = None, **limits: Any) -> AsyncIterator[Site]:
    async with relaying(Listen(0, (Address("127.0.0.1", 0),), tls), Limits(**limits)) as relay:
        site = Site(relay, relay.ports[0])
        try:
            yield site
        finally:
            for peer in site.open:
                peer.writer.transport.abort()


@pytest.fixture
def running() -> Run:
    """Return a context manager that runs a relay with custom limits: `async with running(rooms=1) as site`."""
    return _running


@pytest.fixture
def pair(tmp_path: Path) -> tuple[str, str]:
    """A self-signed certificate and its key, as PEM files."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "relay.example")])
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    certificate = builder.not_valid_before(now).not_valid_after(now + timedelta(days=1)).sign(key, SHA256())
    form = (serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "cert.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    (tmp_path / "key.pem").write_bytes(key.private_bytes(serialization.Encoding.PEM, *form))
    return str(tmp_path / "cert.pem"), str(tmp_path / "key.pem")
