"""The interfaces of a transport, which carries bytes between peers."""

from __future__ import annotations

from abc import ABC, abstractmethod

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import NetworkKey
from kairos_core.model import Address, PeerId


class Stream(ABC):
    """A reliable, ordered, mutually authenticated connection that carries whole messages to one peer."""

    peer: PeerId
    address: Address
    takes_datagrams: bool = False  # True if `address` also accepts datagrams; otherwise the peer sends its port

    @abstractmethod
    async def send(self, message: bytes) -> None:
        """Send one message. Raises TransportError when the peer is gone, ValueError over `MAX_MESSAGE` bytes."""

    @abstractmethod
    async def receive(self) -> bytes:
        """Return the next message. Raises TransportError if the stream is closed, ProtocolError if it is too large."""

    @abstractmethod
    async def close(self) -> None:
        """Close both directions; never raises."""


MAX_MESSAGE = 1 << 20
"""Maximum bytes in a stream message. A higher limit lets a peer use more of our memory per open stream."""

MAX_DATAGRAM = 1200
"""Bytes in one datagram: fits the IPv6 minimum MTU of 1280 with its headers, so nothing is fragmented."""


class TransportHost(ABC):
    """A transport's access to the node. Call its methods only in the event loop's thread."""

    identity: Identity

    @abstractmethod
    def network_keys(self) -> tuple[NetworkKey, ...]:
        """Return the accepted encryption keys, best first: the current, next and previous key, then the fixed key.

        Call this for each handshake: a secret rotation replaces all keys and their labels immediately.
        """

    @abstractmethod
    def datagram_received(self, data: bytes, source: Address) -> None:
        """Pass a received datagram to the node. Never raises; invalid datagrams are counted."""

    @abstractmethod
    def stream_accepted(self, stream: Stream) -> None:
        """Pass an incoming stream to the node, which becomes responsible for closing it."""

    @abstractmethod
    def dropped(self, drop: str) -> None:
        """Increment the counter of discarded input for the reason `drop`."""


class Transport(ABC):
    """Carries best-effort datagrams and reliable streams between peers. Opens no socket before `start`."""

    @abstractmethod
    async def start(self, host: TransportHost) -> int:
        """Listen, and return the port (the same for datagrams and streams). Raises TransportError."""

    @abstractmethod
    def send(self, datagram: bytes, destination: Address) -> None:
        """Send a datagram, best effort: it may be lost silently. Never blocks, never raises."""

    @abstractmethod
    async def connect(self, address: Address) -> Stream:
        """Open a stream, authenticated on both sides. Raises TransportError within 10 s."""

    @abstractmethod
    async def close(self) -> None:
        """Stop listening and close all streams."""
