"""The node's resources for discovery plugins: its UDP socket, derived secrets, a directory and the known peers.

In return, discovery plugins can give the node external addresses (as in STUN) and relayed addresses.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from kairos_core.errors import NetworkError
from kairos_core.model import Address, PeerId, Reachability

__all__ = ["ExternalAddressSource", "RelayedAddressSource"]

type Receive = Callable[[bytes, Address], None]
"""A callback that receives a datagram and its source address."""

type Send = Callable[[bytes, Address], None]
"""Sends a datagram to an IP address, best effort."""


class ExternalAddressSource:
    """Finds a socket's external address. Discovery plugins implement it; network plugins call it through their host."""

    async def outside_of(self, udp: socket.socket) -> Address | None:
        """Ask remote hosts for the external address of a bound UDP socket; None if unknown after half a second.

        Lets the node publish its NAT port before any peer has replied. The socket may be in use, so avoid reading from
        it: the datagrams that you read are lost to its owner.
        """
        return None

    def reachability(self) -> Reachability | None:
        """Return the kind of NAT or firewall in front of the node's socket, or None if unknown. Returns quickly."""
        return None

    def probing_host(self) -> str | None:
        """Return the node's public IPv4 address if NAT probing is enabled and there are other sites. Cheap."""
        return None

    def mapped(self, port: int) -> Address | None:
        """Return the external address that the router forwards to a local UDP port, or None.

        The first call requests the port mapping in the background. Call this at least once a minute to keep the
        mapping. Cheap.
        """
        return None


@dataclass(slots=True)
class RelayHints:
    """Relay addresses (`HOST:PORT`) that the discovery plugins of one node share."""

    named: tuple[str, ...] = ()
    """Relays that administrators configured. A discovery may advertise them to members that are not connected yet."""
    found: tuple[str, ...] = ()
    """Relays that members advertised before they connected; not verified."""
    changed: Callable[[], None] = lambda: None
    """Called when `found` has changed; set by the discovery that uses relays."""

    def report(self, found: tuple[str, ...]) -> None:
        """Replace the list of discovered relay addresses. Returns quickly."""
        if found != self.found:
            self.found = found
            self.changed()


class DiscoveryResources:
    """The `DiscoveryHost` features for discovery outside the LAN. Their default implementations provide nothing."""

    has_other_sites: bool = False
    """A discovery plugin sets this once it knows of a member behind another router, or of a relay. The node's other
    discovery plugins can read it, to save work that a single LAN does not need."""

    @cached_property
    def relay_hints(self) -> RelayHints:
        """The relay addresses that are known to this node. All its discovery plugins share this object."""
        return RelayHints()

    @property
    def is_alone(self) -> bool:
        """True if this node has no live peer, whether or not the node needs peers."""
        return False

    @property
    def me(self) -> PeerId | None:
        """The peer ID of this node; None if the host does not provide it."""
        return None

    @property
    def peers(self) -> Collection[PeerId]:
        """The peers that this node already knows, alive or not. A discovery plugin need not search for them."""
        return ()

    @property
    def live_peers(self) -> frozenset[PeerId]:
        """The peers that answer, directly or through a relay. Cheap."""
        return frozenset()

    @property
    def direct_peers(self) -> Mapping[PeerId, Address]:
        """The live peers whose last answer needed no relay, and its source address."""
        return {}

    @property
    def lost_peers(self) -> frozenset[PeerId]:
        """The known peers that do not answer, and were not last seen in this LAN. They may have a new address."""
        return frozenset()

    def addresses_of(self, peer: PeerId) -> Collection[Address]:
        """Return the known addresses of a peer."""
        return ()

    @property
    def local_hosts(self) -> tuple[str, ...]:
        """This machine's IP addresses in its LANs. After they have changed, a discovery should search again. Cheap."""
        return ()

    @property
    def is_bridge(self) -> bool:
        """True in `kairos bridge`, which comes and goes, and is never part of a cluster."""
        return False

    def report_unanswered(self, source: str, addresses: Collection[Address] | None) -> None:
        """Replace the addresses of the members that a source lists, but that have not answered.

        `source` is a name for messages, such as "the DHT". None means that it is still being read for the first time.
        The first election and commands wait for up to three minutes, until the addresses are empty. So report only
        addresses that a holder of the token has published.
        """

    @property
    def mapped(self) -> Address | None:
        """The external address that the router forwards to this node's port; None without a port mapping."""
        return None

    @property
    def is_needed(self) -> bool:
        """True if Kubernetes keeps using this network after the agent exits. The agent is then expected to restart."""
        return False

    @property
    def state_directory(self) -> Path | None:
        """The directory in which a discovery plugin may keep files across agent restarts, or None."""
        return None

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        """Write this node's ledger entry in a topic, like `NetworkHost.publish`. The default does nothing."""

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        """Return the ledger entry that each node, including this one, has published in a topic (a plugin's bucket)."""
        return {}

    def dropped(self, drop: str) -> None:
        """Increment the counter of discarded input for the reason `drop`."""

    def secret(self, purpose: str) -> bytes:
        """Derive a 32-byte secret for a purpose from the token. It is the same on all nodes and does not rotate.

        Raises NetworkError if the host provides no secrets.
        """
        raise NetworkError(
            f"the discovery plugin cannot get a secret for {purpose!r}: no Kairos node is running in this process"
        )

    def seen(self, address: Address | None) -> None:
        """Report the external address of the node's UDP socket, which the node publishes in its ledger entry.

        None withdraws the address: it is no longer observed, or each remote host sees a different port.
        """

    @property
    def can_add_paths(self) -> bool:
        """True if the node's transport supports `add_path`."""
        return False

    def add_path(self, udp: socket.socket, remote: Address) -> Callable[[], None]:
        """Give the node a UDP socket that is connected to a member at `remote`. Return a function that closes it.

        The node greets that member, and sends all datagrams for `remote` from this socket.
        """
        raise NetworkError("the discovery plugin cannot add a path: no Kairos node is running in this process")

    def lane(self, receive: Receive) -> AbstractContextManager[Send]:
        """Let the BitTorrent DHT use the node's UDP socket, so that DHT peers see that socket's external address.

        The DHT's protocol is KRPC (BEP 5).

        The context manager yields the send function. Inside it, `receive` gets each datagram whose first byte is `d`;
        it may raise ProtocolError, which is counted.

        Raises NetworkError on entry if another discovery uses the socket, or the host does not share one.
        """
        raise NetworkError(
            "the discovery plugin cannot use the node's UDP socket: no Kairos node is running in this process"
        )


class RelayedAddressSource:
    """Provides relayed addresses. Discovery plugins implement it; network plugins call it through their host."""

    def detour(self, service: str, port: int, peer: PeerId) -> Address | None:
        """Return a local address that forwards to a peer's service through a relay; None if no relay reaches it.

        UDP sent to it reaches the service of the same name on the peer. Traffic from the peer arrives from that address
        at the local `port`. The service `gossip` is the transport, and its addresses also accept TCP. The address is in
        127.77.0.0/16 and valid only on this machine: never publish it, and use it only if no direct address of the peer
        responds. Cheap enough to call repeatedly.
        """
        return None

    def relay_to(self, peer: PeerId) -> str | None:
        """Return the display name of the relay that is used for a peer, or None if unknown. Cheap."""
        return None
