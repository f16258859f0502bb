"""The interfaces of a transport, which carries bytes between peers."""

from __future__ import annotations

import socket
from abc import ABC, abstractmethod
from collections.abc import Callable

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import NetworkKey
from kairos_core.errors import TransportError
from kairos_core.model import Address, PeerId


class Stream(ABC):
    """A reliable, ordered, mutually authenticated connection that carries whole messages to one peer."""

    peer: PeerId
    address: Address
    takes_datagrams: bool = False  # True if `address` also accepts datagrams; otherwise the peer sends its port
    is_relayed: bool = False  # True if another member relays the stream; `address` is then that member's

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

    can_relay: bool = False  # True if the transport has the optional methods `connect_through` and `relay_stream`
    can_add_paths: bool = False  # True if it has the optional method `add_path`

    @abstractmethod
    async def start(self, host: TransportHost) -> int:
        """Listen, and return the port (the same for datagrams and streams). Raises TransportError."""

    @abstractmethod
    def send(self, datagram: bytes, destination: Address) -> None:
        """Send a datagram, best effort: it may be lost silently. Never blocks, never raises."""

    @abstractmethod
    async def connect(self, address: Address) -> Stream:
        """Open a stream, authenticated on both sides. Raises TransportError within 10 s."""

    async def connect_through(self, carrier: Stream) -> Stream:
        """Open a stream inside `carrier`, whose peer calls `relay_stream`. Raises TransportError within 10 s.

        The two ends authenticate each other as in `connect`, and both set `is_relayed`. The carrier's peer must not be
        able to read or change the messages. Close the carrier when the new stream ends.
        """
        raise TransportError("the transport plugin cannot relay streams")

    async def relay_stream(self, carrier: Stream, address: Address) -> None:
        """Pass the stream inside `carrier` on to the node at `address`, until it ends. Raises TransportError.

        Buffer a bounded number of bytes. Send them to no other program: a member may have given a false address.
        """
        raise TransportError("the transport plugin cannot relay streams")

    def add_path(self, udp: socket.socket, remote: Address) -> Callable[[], None]:
        """Take over a UDP socket that is connected to `remote`, and return a function that closes it.

        Use it for all datagrams and streams with that address, in place of an earlier one, and keep its NAT mapping
        open.
        """
        raise TransportError("the transport plugin cannot use additional sockets")

    @abstractmethod
    async def close(self) -> None:
        """Stop listening and close all streams."""
