"""The abstract classes that plugins implement, and the host classes through which they access the node.

A plugin registers a factory for a provider (Discovery, Transport, LedgerStore, Network, Engine), and the node calls the
provider. The node passes it a host (DiscoveryHost, TransportHost, NetworkHost).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core.crypto.identity import Identity
from kairos_core.errors import EngineError, NetworkError
from kairos_core.interfaces.datastore import Datastore
from kairos_core.interfaces.discovery_host import DiscoveryResources, ExternalAddressSource, RelayedAddressSource
from kairos_core.interfaces.transport import MAX_DATAGRAM, MAX_MESSAGE, Stream, Transport, TransportHost
from kairos_core.interfaces.upgrade import Upgrader
from kairos_core.model import Address, Attachment, EngineStatus, Finding, NodePlan, PeerId, PodNetworks, Preview

if TYPE_CHECKING:
    from kairos_core.interfaces.backup_test import BackupTest
    from kairos_core.interfaces.certificates import Certificates
    from kairos_core.interfaces.cluster_settings import ClusterSettings
    from kairos_core.interfaces.drainer import Drainer
    from kairos_core.settings import SecretStr

__all__ = [
    "MAX_DATAGRAM",
    "MAX_MESSAGE",
    "Beacon",
    "BeaconNames",
    "Discovery",
    "DiscoveryHost",
    "Engine",
    "EngineService",
    "Exits",
    "LedgerStore",
    "Network",
    "NetworkHost",
    "PeerLink",
    "RendezvousNames",
    "StoreBatch",
    "Stream",
    "Transport",
    "TransportHost",
]


@dataclass(frozen=True, slots=True)
class RendezvousNames:
    """The rendezvous names that a discovery plugin must announce now, and those that it must search for.

    A name is 26 lower-case base32 characters. Names rotate with the token's epochs and reveal nothing about the token.
    """

    announce: tuple[str, ...]
    accept: frozenset[str]


class DiscoveryHost(DiscoveryResources, ABC):
    """A discovery plugin's access to the node: provides the names to announce, and receives the addresses found."""

    port: int

    @property
    def is_waiting(self) -> bool:
        """True if the node is waiting for more peers. A discovery plugin should then search every few seconds."""
        return False

    @abstractmethod
    def names(self) -> RendezvousNames:
        """Return the current rendezvous names: the rotating names under which members find each other."""

    @abstractmethod
    async def changed(self) -> None:
        """Wait until the result of `names()` changes."""

    @abstractmethod
    def found(self, address: Address) -> None:
        """Report a possible peer address. Cheap; duplicates and this node's own addresses are allowed."""

    def knock(self, address: Address) -> None:
        """Report a possible peer address that is untrusted, or that is behind a NAT and needs hole punching.

        The node sends datagrams to it for ten seconds, and opens a stream only if it gets a reply. Otherwise like
        `found`.
        """
        self.found(address)


class Discovery(RelayedAddressSource, ExternalAddressSource, ABC):
    """Finds peer addresses. They are only hints: the gossip protocol decides whether a peer is alive."""

    @abstractmethod
    async def run(self, beacon: DiscoveryHost) -> None:
        """Announce this node and search for peers until cancelled, then withdraw the announcement.

        `beacon` is the discovery host. Raises NetworkError if it cannot start; the node reports the error, and calls
        this method again after five seconds.
        """

    def examine(self) -> Sequence[Finding]:
        """Return findings for `kairos doctor`, even if no agent is running. Must be cheap and send nothing."""
        return ()


@dataclass(frozen=True, slots=True)
class StoreBatch:
    """Changes to save atomically: `put` holds (bucket, key, signed bytes), and `delete` holds (bucket, key)."""

    put: tuple[tuple[str, str, bytes], ...] = ()
    delete: tuple[tuple[str, str], ...] = ()


class LedgerStore(ABC):
    """Stores the ledger on this machine. Calls come from one thread at a time and may block."""

    @abstractmethod
    def load(self) -> Iterable[bytes]:
        """Return all saved entries.

        Raises StoreError. A damaged store must never be emptied silently: move it aside and name its new path in the
        error. The next call returns the entries that could be recovered, often none.
        """

    @abstractmethod
    def save(self, batch: StoreBatch) -> None:
        """Save a batch atomically; after the return it survives kill -9. If a key is in both lists, `put` wins.

        Raises StoreError (for example: disk full); the same batch may be saved again later.
        """

    def rewrite(self, batch: StoreBatch) -> None:
        """Replace the whole store with the batch's `put` entries. Called after `load` returned corrupted entries.

        Raises StoreError. The default only saves the batch, so corrupted entries are reported again at the next start.
        """
        self.save(batch)

    @abstractmethod
    def close(self) -> None:
        """Close the files of the ledger store."""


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


@dataclass(frozen=True, slots=True)
class Exits:
    """How often a service has exited unasked, and was started again. A deliberate restart may set `count` back to 0.

    `status` is that of the last exit, as in `subprocess`: the exit code, or minus the signal. None means unknown.
    """

    count: int = 0
    status: int | None = None


class EngineService(ABC):
    """Controls the Kubernetes service on this machine, with or without a running agent.

    A stopped service stays stopped until `start` is called or the agent applies a plan, for example when it starts.
    """

    name: str

    @abstractmethod
    async def is_running(self) -> bool:
        """Return True if the service's process is running. Raises EngineError."""

    @abstractmethod
    async def start(self) -> None:
        """Start the service unless it is running, and enable it at boot. Raises EngineError."""

    @abstractmethod
    async def stop(self) -> None:
        """Stop the service and disable its automatic start. Containers may keep running. Raises EngineError."""

    @abstractmethod
    def log(self, lines: int, *, follow: bool = False) -> AsyncIterator[str]:
        """Yield the last log lines, with secrets removed. With `follow`, also yield new lines until closed.

        Raises EngineError.
        """

    async def exits(self) -> Exits:
        """Return the service's unplanned exits. Must be cheap. Raises EngineError."""
        return Exits()

    def secrets(self) -> Sequence[str]:
        """Return the values that logs and support bundles must hide, such as join tokens. Blocks; reads the disk."""
        return ()

    def set_aside_data(self) -> Sequence[str]:
        """Return the paths of earlier control plane data, which `Engine.remove` deletes too. Blocks; reads the disk."""
        return ()


class Engine(ABC):
    """Runs Kubernetes on this node."""

    needs_storage_class: bool = False
    """True if the distribution brings no StorageClass. The plugin `volumes` then provides one."""

    coredns_config_map: str = "coredns"
    """The ConfigMap in kube-system that has CoreDNS' Corefile. The plugin `names` adds the .kairos names to it."""

    @abstractmethod
    async def installed(self) -> str | None:
        """Return the version of the installed binary, or None if it is not installed."""

    @abstractmethod
    async def apply(self, plan: NodePlan) -> None:
        """Apply this Kubernetes configuration: install, configure, start or restart as needed. Idempotent.

        Returns when Kubernetes is starting, without waiting until it is ready. Raises EngineError.
        """

    @abstractmethod
    async def status(self) -> EngineStatus:
        """Return the state of Kubernetes. Must be cheap enough to call every second. Report failure as a state; never
        raise.

        Also called while `apply` runs: during a download, for example, report `starting` and update the message a few
        times.

        If the engine has a `service` and this process has applied no plan, report the state of the existing
        installation; the join token may be omitted. `kairos doctor` uses this when no agent is running.
        """

    @abstractmethod
    async def remove(self) -> None:
        """Remove everything that `apply` created. Raises EngineError."""

    def use_servers(self, servers: Sequence[Address]) -> None:  # noqa: B027 - k3s finds the other masters by itself
        """Tell the engine the API servers of the live masters, the preferred one first. The list is never empty.

        `NodePlan.join` names only one, and does not change when that master is lost. This is called on every node
        whenever the list changes, possibly before `apply`. It must not block, and must not restart Kubernetes.
        """

    async def expel(self, node_name: str) -> None:
        """Drain a node and remove it from the cluster permanently. Called on a ready master; returns when done.

        Evicts its pods without a time limit, then deletes the Node and its datastore member, if any. Does nothing if
        the node does not exist. Raises EngineError.
        """
        raise EngineError(
            f"{type(self).__name__} cannot remove a node from the cluster. Drain and delete {node_name} with kubectl, "
            "then run on that machine: kairos leave --force"
        )

    async def drainer(self) -> Drainer:
        """On a ready master, return the object that drains nodes, such as a `Kubectl`. Raises EngineError."""
        raise EngineError(f"{type(self).__name__} cannot drain a node for maintenance")

    def examine(self, plans: Sequence[NodePlan] = ()) -> Sequence[Finding]:
        """Check that this machine meets the engine's requirements, without changing anything. Kubernetes may be
        stopped.

        `plans` are the plans that this machine may receive, with placeholders in brackets for unknown values. The
        engine derives the required ports from them.
        """
        return ()

    async def foreign_kubernetes(self, plans: Sequence[NodePlan] = ()) -> Finding | None:
        """Return a finding if this machine has a Kubernetes that Kairos did not set up, and that must stay as it is.

        The node then neither prepares nor applies a plan, and asks again later. `plans` are as for `examine`. Changes
        nothing, and must be cheap once the engine has its own Kubernetes.
        """
        return None

    def preview(self, plan: NodePlan) -> Preview:
        """Return what `apply` would run and why, changing nothing. Raises EngineError for an invalid configuration."""
        raise EngineError(
            f"{type(self).__name__} cannot preview its configuration. See the engine's log for the commands that it "
            "runs."
        )

    async def service(self) -> EngineService | None:
        """Return the Kubernetes service that `apply` created, even in an earlier run, or None. Raises EngineError.

        An engine without a service has no logs, and cannot be stopped or started manually.
        """
        return None

    def arguments(self) -> SecretStr | None:
        """Return the settings that decide how Kubernetes starts, as text for `use_arguments`. See `encode_arguments`.

        The node saves them once Kubernetes is ready, and returns to them if new ones fail. None turns that off.
        """
        return None

    def use_arguments(self, arguments: SecretStr) -> None:  # noqa: B027 - optional
        """Make the next `apply` use the given Kubernetes arguments, which the method `arguments` returned earlier.

        They may have been saved before the agent restarted.
        """

    def certificates(self) -> Certificates | None:
        """Return the object that reads and renews this machine's certificates, or None if the engine cannot."""
        return None

    def cluster_settings(self) -> ClusterSettings | None:
        """Return the object that names the settings that all masters share, or None if the engine has none."""
        return None

    def datastore(self) -> Datastore | None:
        """Return the object that takes and restores snapshots, or None if the engine cannot. Works on any node."""
        return None

    @property
    def has_external_datastore(self) -> bool:
        """True if the last `apply` has set up a master with an external database, however that was configured. No I/O.

        An engine whose only such setting is `NodePlan.datastore` need not implement this.
        """
        return False

    def backup_test(self) -> BackupTest | None:
        """Return the object that starts an API server on a backup, or None if the engine cannot."""
        return None

    def etcd_credentials(self) -> Sequence[Path] | None:
        """Return the files of the CA, a client certificate and its key for the etcd on 127.0.0.1:2379, if one is here.

        Raises EngineError.
        """
        return None

    def kubelet_settings(self) -> tuple[Mapping[str, Any], Sequence[str]] | None:
        """Return the engine's own values of the KubeletConfiguration, and the kubelet's flags as `--name=value`.

        They tell at which free disk space the kubelet evicts pods. `--config` and `--config-dir` may name missing
        files. None means that no kubelet runs here. Raises EngineError.
        """
        return None

    def data_directories(self) -> Sequence[Path]:
        """Return the directories that Kubernetes fills on this machine. The node warns if their disks are nearly full.

        They need not exist. Must be cheap.
        """
        return ()

    async def describe_node(self) -> Mapping[str, Any]:
        """Return this Node's `conditions` and its number of `pods`; see `OwnNode.describe`. Raises EngineError."""
        return {}

    def upgrader(self) -> Upgrader | None:
        """Return the object that changes the engine's version, or None if the engine cannot."""
        return None


# Earlier names, which stay supported.
Beacon = DiscoveryHost
BeaconNames = RendezvousNames
