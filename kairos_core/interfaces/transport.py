"""The abstract classes of a transport: the part of `interfaces` that carries bytes between peers."""

from __future__ import annotations

from abc import ABC, abstractmethod

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import NetworkKey
from kairos_core.model import Address, PeerId


class Stream(ABC):
    """A reliable, ordered, mutually authenticated lane of whole messages to one peer."""

    peer: PeerId
    address: Address
    takes_datagrams: bool = False  # at `address`; else the peer names the port for them

    @abstractmethod
    async def send(self, message: bytes) -> None:
        """Send one message. Raises TransportError when the peer is gone, ValueError over `MAX_MESSAGE` bytes."""

    @abstractmethod
    async def receive(self) -> bytes:
        """Return the next message. Raises TransportError at the end, ProtocolError for one that is too large."""

    @abstractmethod
    async def close(self) -> None:
        """Close both directions; never raises."""


MAX_MESSAGE = 1 << 20
"""Bytes in one stream message. Raising it lets a peer make us hold more memory for each open stream."""

MAX_DATAGRAM = 1200
"""Bytes in one datagram: fits the IPv6 minimum MTU of 1280 with its headers, so nothing is fragmented."""


class TransportHost(ABC):
    """A transport's view of the node. All calls are made in the event loop's thread."""

    identity: Identity

    @abstractmethod
    def network_keys(self) -> tuple[NetworkKey, ...]:
        """Return the keys accepted now, the one to use first: current epoch, next, previous, clock-free join key.

        Ask for each handshake: a rotation of the network's secret replaces all keys, and their labels, at once.
        """

    @abstractmethod
    def datagram_received(self, data: bytes, source: Address) -> None:
        """Take a datagram. Never raises; what is wrong with it is counted."""

    @abstractmethod
    def stream_accepted(self, stream: Stream) -> None:
        """Take over a stream that a peer opened."""

    @abstractmethod
    def dropped(self, drop: str) -> None:
        """Count something refused, by the name of the reason."""


class Transport(ABC):
    """Carries bytes between peers: a datagram lane (best effort) and streams. Opens no socket before `start`."""

    @abstractmethod
    async def start(self, host: TransportHost) -> int:
        """Listen, and return the port (the same for datagrams and streams). Raises TransportError."""

    @abstractmethod
    def send(self, datagram: bytes, destination: Address) -> None:
        """Send a datagram, best effort: it may be lost without a word. Never blocks, never raises."""

    @abstractmethod
    async def connect(self, address: Address) -> Stream:
        """Open a stream, authenticated on both sides. Raises TransportError within 10 s."""

    @abstractmethod
    async def close(self) -> None:
        """Stop listening and close all streams."""
