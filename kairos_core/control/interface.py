"""The requests that the HTTP interface and the commands may make to a running node."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from kairos_core.agent.traffic import Traffic
from kairos_core.errors import ControlError
from kairos_core.health.connectivity import Connectivity
from kairos_core.health.events import Event
from kairos_core.health.summary import MachineState
from kairos_core.interfaces import Stream
from kairos_core.ledger import buckets
from kairos_core.model import Finding, PeerId, Role, Severity

if TYPE_CHECKING:
    from kairos_core.runtime.order_preview import OrderPreview
    from kairos_core.trust.signed_orders import OrderBook

NO_KEY = "this network names no operator's key, so it takes no orders. To add one: kairos operator create"

CORE_BUCKETS = frozenset(
    {"claims", *(text for name, text in vars(buckets).items() if name.isupper() and isinstance(text, str))}
)
"""The names of the ledger buckets that the core defines, whether or not they have entries."""

NO_VERDICT = Finding("network", Severity.OK, "")
"""The verdict of a node that makes none."""


@dataclass(frozen=True, slots=True)
class MachineStatus:
    """One node of the network as the ledger and the liveness check show it."""

    peer: PeerId
    name: str
    kind: str  # "node" or "operator" (a bridge)
    role: Role | None
    address: str | None  # in the VPN, or in the LAN without one
    underlay: str | None  # HOST:PORT where the gossip network reaches it
    alive: bool
    engine: str  # an EngineState value, "" before any
    message: str  # one sentence: what it is doing or waiting for
    os: str = ""
    arch: str = ""
    version: str = ""
    path: str = ""  # how this node reaches it: direct, punched or relayed; empty where it does not
    relayed_by: str = ""  # the name of a member, or the address of a relay
    path_reason: str = ""
    state: MachineState = MachineState.WAITING
    silent_since: float | None = None  # unix time; None also where it fell silent before this agent started
    has_voted: bool = False
    reach: Connectivity = field(default_factory=Connectivity)


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The state of this node and its network."""

    me: MachineStatus
    network_id: str
    phase: str  # discovering, deciding, attaching, starting, ready, waiting, failed, fenced, leaving, left
    cluster_id: str | None
    guarantee: str  # one sentence: what is promised about "never two clusters" with this configuration
    machines: tuple[MachineStatus, ...]  # this one too, by name
    entries: int
    drops: Mapping[str, int]
    plugins: tuple[Mapping[str, str], ...]
    warnings: tuple[str, ...]
    milestones: Mapping[str, float]  # unix time at which: started, discovered, role, attached, engine
    generation: int = 1  # of the cluster: an operator asks for the next one when a cluster is lost
    digest: str = ""  # of the ledger, in hexadecimal: nodes that show the same one hold the same entries
    networks: Mapping[str, Mapping[str, float]] = field(default_factory=dict)  # what each network counts
    verdict: Finding = NO_VERDICT  # how the network does: what the doctor begins with
    quorum: int = 0  # votes that decide which cluster it is
    expected: int = 0  # nodes that the token was made for; 0: it does not say
    nat: str = ""  # one sentence: how peers in other networks reach this node; empty where no discovery knows


class Control(ABC):
    """The running node, as its HTTP interface sees it. All calls are made in the event loop's thread."""

    @abstractmethod
    def status(self) -> NodeStatus:
        """Return the state of this node and its network."""

    @abstractmethod
    def ledger(self, bucket: str | None = None) -> Mapping[str, Mapping[str, Any]]:
        """Return the values that readers see, as JSON types, by bucket and key (bytes appear as base64)."""

    def entries(self, bucket: str | None = None) -> Iterator[tuple[str, str, Any]]:
        """Yield the entries that readers see, as (bucket, key, value), those of one bucket together.

        They are those of the ledger at the first one, however long the caller takes.
        """
        tables = [(name, list(table.items())) for name, table in self.ledger(bucket).items()]
        return ((name, key, value) for name, rows in tables for key, value in rows)

    def value(self, bucket: str, key: str) -> Any:
        """Return the value of one entry; None if there is none."""
        return self.ledger(bucket).get(bucket, {}).get(key)

    @abstractmethod
    async def put(self, bucket: str, key: str, value: Any) -> None:
        """Write an entry and return when it is saved.

        Raises ControlError where policy or limits forbid it, StoreError when it is written and cannot be saved (a full
        disk): the node tries again by itself.
        """

    @abstractmethod
    async def delete(self, bucket: str, key: str) -> None:
        """Delete an entry. Raises as `put`."""

    @abstractmethod
    def watch(self) -> AsyncIterator[tuple[str, str, Any]]:
        """Yield (bucket, key, value) of each change from now on; value None is a delete."""

    @abstractmethod
    async def set_role(self, peer: PeerId, role: Role | None) -> None:
        """Set the role that a node should take (None: let the network decide). Raises ControlError."""

    @abstractmethod
    async def new_generation(self, *, force: bool = False) -> int:
        """Let the network give up its cluster and decide anew; return the new generation once the order is saved.

        Raises ControlError while a master of the cluster lives and is ready, unless `force`.
        """

    @abstractmethod
    async def adopt(self, cluster_id: str) -> None:
        """Let this node give up the cluster it has and join that one; return when saved. Raises ControlError."""

    @abstractmethod
    async def leave(self, *, at_once: bool = False) -> None:
        """Let this machine leave the cluster and the network for good; return when saved. Raises ControlError.

        It waits until a master has taken it out of the cluster, unless `at_once`.
        """

    async def ask_to_leave(self, peer: PeerId) -> None:
        """Ask a machine to leave the cluster and the network for good; return when saved. Raises ControlError."""
        raise ControlError(f"this node cannot ask {peer} to leave. On that machine: kairos leave")

    async def open_stream(self, peer: PeerId, service: str) -> Stream:
        """Open a stream to a service of another member; see `JobHost.open_stream`. Raises KairosError."""
        raise ControlError(f"this node cannot open streams, so it cannot reach the service {service!r}")

    def history(self) -> Sequence[Event]:
        """Return the recent events of the cluster, oldest first."""
        return ()

    @abstractmethod
    def doctor(self) -> tuple[Finding, ...]:
        """Return the findings about this node and its network, with their remedies."""

    @abstractmethod
    def network(self, name: str) -> Mapping[str, Any]:
        """Return the state of a network of this node, as JSON types. Raises ControlError for an unknown name."""

    @abstractmethod
    async def order(self, network: str, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Give a network an operator's order; return its answer once all that it wrote is saved.

        Raises ControlError.
        """

    @abstractmethod
    def kubeconfig(self) -> str:
        """Return the cluster's kubeconfig with a server address that works from here. Raises ControlError."""

    def direct_kubeconfig(self) -> str:
        """Return the kubeconfig for other machines: its server is never a local load balancer. Raises ControlError."""
        return self.kubeconfig()

    def order_book(self) -> OrderBook | None:
        """Return the operator's orders, None where the network names no key."""
        return None

    def drafts(self) -> OrderPreview:
        """Return what commands ask before they sign an order. Raises ControlError."""
        raise ControlError(NO_KEY)

    def members(self) -> Mapping[str, Any]:
        """Return the eras, all members and the machines at the door, in JSON types. Raises ControlError."""
        raise ControlError(NO_KEY)

    def give_orders(self, raws: Sequence[bytes]) -> None:
        """Take signed orders, all or none, and return when they are saved. Raises ControlError, StoreError."""
        raise ControlError(NO_KEY)

    def traffic(self) -> Traffic | None:
        """Return the traffic of the transport, or None where it is not counted."""
        return None

    def traffic_by_peer(self) -> Mapping[PeerId, Traffic] | None:
        """Return the traffic of transport and networks by peer, or None where it is not counted."""
        return None

    def traffic_by_lane(self) -> Mapping[str, Traffic] | None:
        """Return the traffic of each lane of the transport and of each network, or None where it is not counted."""
        return None
