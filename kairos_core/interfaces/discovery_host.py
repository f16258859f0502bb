"""Lends discoveries parts of the node: its UDP socket, a secret of the token, a directory, and its known peers.

In turn they are mirrors: they tell where others see a socket of this machine.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, TypeAlias

from kairos_core.errors import NetworkError
from kairos_core.model import Address, PeerId, Reachability

Receive: TypeAlias = Callable[[bytes, Address], None]
"""Takes a datagram, and the address that it came from."""

Send: TypeAlias = Callable[[bytes, Address], None]
"""Sends a datagram to an IP address, best effort."""


class ExternalAddressSource:
    """Finds a socket's external address: a discovery implements this, and networks ask it through the node."""

    async def outside_of(self, udp: socket.socket) -> Address | None:
        """Ask others, for half a second at most, where they see a bound UDP socket of this machine; None: unknown.

        So peers can be told of a NAT's port before any of them has answered. What arrives meanwhile is lost.
        """
        return None

    def reachability(self) -> Reachability | None:
        """Return the kind of NAT or firewall in front of the node's own socket; None: unknown. Cheap."""
        return None

    def mapped(self, port: int) -> Address | None:
        """Return the external address from which a router forwards to a UDP port of this machine; None: none does.

        The first call has the router asked, and the answer comes later. The port is forwarded for as long as this is
        called at least every minute. Cheap.
        """
        return None


@dataclass(slots=True)
class RelayHints:
    """The addresses of relays (`HOST:PORT`) that the discoveries of one node hand to each other."""

    named: tuple[str, ...] = ()
    """Relays that operators have named: a discovery may tell them to members that this node has not met."""
    found: tuple[str, ...] = ()
    """Relays that such members have told of; unchecked."""
    changed: Callable[[], None] = lambda: None
    """Called when `found` has changed; set by the discovery that uses relays."""

    def report(self, found: tuple[str, ...]) -> None:
        """Replace the relays that were found. Cheap."""
        if found != self.found:
            self.found = found
            self.changed()


class DiscoveryResources:
    """The part of a beacon that only discoveries beyond the LAN need. One that lends nothing has these methods too."""

    @cached_property
    def relay_hints(self) -> RelayHints:
        """The relays that this node's discoveries know of; one object for all of them."""
        return RelayHints()

    @property
    def is_alone(self) -> bool:
        """Whether no peer answers this node, though it may be content with that."""
        return False

    @property
    def me(self) -> PeerId | None:
        """The peer ID of this node; None where none is lent."""
        return None

    @property
    def peers(self) -> Collection[PeerId]:
        """The other nodes that this node knows, alive or not: they need not be found."""
        return ()

    @property
    def mapped(self) -> Address | None:
        """The external address from which a router forwards to this node's port; None where none does."""
        return None

    @property
    def is_needed(self) -> bool:
        """Whether Kubernetes goes on over this network when the agent ends: another agent is to follow soon."""
        return False

    @property
    def state_directory(self) -> Path | None:
        """Where a discovery may keep a file of its own for the next start; None: nowhere."""
        return None

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        """Write this node's own entry of a topic, as `NetworkHost.publish` does. Nothing happens where none is lent."""

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        """Return what every node (this one too) has published under a topic."""
        return {}

    def dropped(self, drop: str) -> None:
        """Count something refused, by the name of the reason."""

    def secret(self, purpose: str) -> bytes:
        """Derive 32 bytes from the token for a purpose; the same on every node, independent of the epoch.

        Raises NetworkError where none is lent.
        """
        raise NetworkError(f"no secret is lent for {purpose!r}: this beacon is not that of a running node")

    def seen(self, address: Address | None) -> None:
        """Tell the node where others see its UDP socket, so that peers who know it by its entry alone reach it too.

        None takes that back: nobody tells it any more, or each host sees another port.
        """

    def lane(self, receive: Receive) -> AbstractContextManager[Send]:
        """Lend the node's own UDP socket for KRPC (BEP 5), so that others see where peers can reach this node.

        Inside the context `receive` gets each datagram whose first byte is `d`; it may raise ProtocolError, which is
        counted. The context gives the function that sends.

        Raises NetworkError on entry when another discovery has the lane, or none is lent.
        """
        raise NetworkError("no socket is lent: this beacon is not that of a running node")


class RelayedAddressSource:
    """Knows detours. Discoveries can give some, and a node passes them on to its networks."""

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        """Return a local address that leads to a service of a peer; None where no relay leads there.

        What is sent to that UDP port reaches the service of the same name on the peer's machine. What peers send to
        the service here comes from their detours to `port` of this machine. The service `gossip` is the transport's,
        and its detours take TCP too. A detour is in 127.77.0.0/16 and means nothing on other machines: tell it to
        nobody, and use it only where no address of the peer's own answers. Cheap: it may be called again and again.
        """
        return None

    def relay_to(self, peer: PeerId) -> str | None:
        """Return the name of the relay behind the detours to a peer, for people; None: unknown. Cheap."""
        return None
