"""The interface of network plugins, and their access to the node."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from kairos_core.crypto.identity import Identity
from kairos_core.errors import NetworkError
from kairos_core.interfaces.discovery_host import ExternalAddressSource, RelayedAddressSource
from kairos_core.model import Address, Attachment, Finding, PeerId, PodNetworks


@dataclass(frozen=True, slots=True)
class PeerLink:
    """A peer as a network plugin sees it: its ID, its last known address outside the VPN, and whether it is alive."""

    peer: PeerId
    address: Address | None
    alive: bool


class NetworkHost(RelayedAddressSource, ExternalAddressSource, ABC):
    """A network plugin's access to the node: its identity, ledger topics, address leases and peers."""

    identity: Identity
    state_directory: Path

    @property
    def is_needed(self) -> bool:
        """True if Kubernetes will keep using this network after the Kairos agent has stopped.

        The plugin should then leave the network and its interface in place for the next agent, because pods use them.
        """
        return False

    @property
    def is_bridge(self) -> bool:
        """True in `kairos bridge`, which comes and goes."""
        return False

    @property
    def external_address(self) -> Address | None:
        """The external address of the node's own socket, if known. `changes` yields when it changes."""
        return None

    @property
    def has_ipv6_pods(self) -> bool:
        """Whether the configuration gives the pods IPv6 addresses. Unlike `pods`, this is known from the start."""
        return False

    @property
    def pods(self) -> PodNetworks | None:
        """The address ranges of Kubernetes pods; None while they are unknown.

        On None, a network keeps using the last ranges that it received. `changes` yields when this value changes.
        """
        return None

    @abstractmethod
    def secret(self, purpose: str) -> bytes:
        """Derive a 32-byte secret for a purpose from the token. It is the same on all nodes and does not rotate."""

    def current_secret(self, purpose: str) -> bytes:
        """Derive a secret that revoked machines do not know. Each secret rotation changes it and triggers `changes`."""
        return self.secret(purpose)

    @abstractmethod
    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        """Write this node's ledger entry in a topic (a bucket with one key per node). None deletes the entry.

        Raises NetworkError for a value over the ledger's limits (16 KiB).
        """

    @abstractmethod
    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        """Return the ledger entry that each node, including this one, has published in a topic (a plugin's bucket)."""

    def cluster_entries(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        """Like `published`, but without the nodes that are known to be in another cluster with the same token."""
        clusters = {peer: entry.get("network_id") for peer, entry in self.published("peers").items()}
        own = clusters.get(self.identity.peer_id)
        others = {peer for peer, cluster in clusters.items() if own and cluster != own}
        return {peer: entry for peer, entry in self.published(topic).items() if peer not in others}

    @abstractmethod
    def links(self) -> tuple[PeerLink, ...]:
        """Return the other peers of the network."""

    @abstractmethod
    async def lease(self, pool: IPv4Network, wanted: IPv4Address | None = None, *, guest: str = "") -> IPv4Address:
        """Lease a free address from the pool, preferably the same address as last time.

        With `guest`, lease an additional address for that guest (a device that is not a node) until `release`. The loss
        of a guest's lease is only visible in `leases`.

        Raises NetworkError if the pool is exhausted. If the node later loses its own address (after a network partition
        heals), it exits the `attach` context and enters it again.
        """

    @abstractmethod
    def release(self, pool: IPv4Network, guest: str) -> None:
        """Release the VPN address that was leased for a guest (a plain WireGuard client), if there is one."""

    @abstractmethod
    def leases(self, pool: IPv4Network) -> Mapping[IPv4Address, PeerId]:
        """Return the holder of each leased address in the pool."""

    @abstractmethod
    def changes(self) -> AsyncIterator[None]:
        """Yield whenever ledger topics, address leases or peers may have changed. Several changes may yield once."""

    @abstractmethod
    def dropped(self, drop: str, count: int = 1) -> None:
        """Increment the counter of discarded input for the reason `drop`."""

    def renew(self) -> None:
        """Ask the node to detach this network and attach it again, for example after the interface was recreated."""


class Network(ABC):
    """Attaches the node to a network that Kubernetes uses."""

    @abstractmethod
    def attach(self, host: NetworkHost) -> AbstractAsyncContextManager[Attachment]:
        """Return a context manager that brings the network up on entry, maintains it, and takes it down on exit.

        If `host.is_needed` is true on exit, the network may stay up for the next agent, until `remove` is called.
        A network with the feature `overlay` need not call `host.lease`: the node leases its IPv4 `node_ip` for it.
        Raises NetworkError on entry if the network cannot be brought up.
        """

    async def remove(self, state_directory: Path) -> None:  # noqa: B027 - most networks leave nothing
        """Permanently remove anything that `attach` left on this machine.

        Called while no agent is running. Raises NetworkError.
        """

    def preview(self) -> Attachment:
        """Return the expected result of `attach`, without changing anything.

        Values that are not known yet are placeholders in angle brackets, like `<an address of 10.1.0.0/24>`.
        """
        return Attachment()

    def examine(self) -> Sequence[Finding]:
        """Check that this machine meets the network's requirements, without changing anything.

        While attached, report the network's health instead. That call runs in the agent's event loop and must be cheap.
        """
        return ()

    def state(self) -> Mapping[str, Any]:
        """Return the network's status in JSON types, for API clients. Must contain no secrets.

        Top-level numbers also appear in `kairos status` and as metrics. Must be cheap, because each scrape calls it,
        and must work before, during and after `attach`.
        """
        return {}

    async def order(self, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle an administrator's request to this network plugin; return the JSON response. Raises NetworkError.

        A plugin's CLI commands use this to reach its network in the running agent. The request is not a signed order.
        """
        raise NetworkError(
            f"this network plugin accepts no admin requests (got {sorted(order)}). See its documentation"
        )

    async def order_unattached(self, host: NetworkHost, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Handle a request like `order`, in a bridge that has no tunnel and never calls `attach`."""
        raise NetworkError("this bridge has no tunnel. Run the command on a node, or through a bridge with root")
