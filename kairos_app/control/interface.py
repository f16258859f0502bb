"""The requests that the HTTP API and plugin routes can make to a running node."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any

from kairos_app.health.operator_keys import ADDING_A_KEY
from kairos_app.health.summary import MachineState
from kairos_core.agent.traffic import Traffic
from kairos_core.cluster.machine_lookup import MachineNames
from kairos_core.errors import ControlError
from kairos_core.health.connectivity import Connectivity
from kairos_core.health.events import Event
from kairos_core.interfaces import Stream
from kairos_core.interfaces.job import Activity, Job, JobHost, Metric
from kairos_core.ledger import buckets
from kairos_core.model import Finding, PeerId, Role, Severity

if TYPE_CHECKING:
    from kairos_app.load_balancer.failover import PortReadiness
    from kairos_core.cluster.generations.continuation import Change
    from kairos_core.interfaces.action import DashboardAction
    from kairos_core.runtime.order_preview import OrderPreview
    from kairos_core.trust.signed_orders import OrderBook

__all__ = ["Control", "MachineStatus", "NodeStatus"]

NO_KEY = f"this network has no operator key, which this request needs. To add one, follow {ADDING_A_KEY}"

CORE_BUCKETS = frozenset(
    {"claims", *(text for name, text in vars(buckets).items() if name.isupper() and isinstance(text, str))}
)
"""The names of the ledger buckets that the core defines, whether or not they have entries."""

NO_VERDICT = Finding("network", Severity.OK, "")
"""The default summary finding, with an empty message."""


@dataclass(frozen=True, slots=True)
class MachineStatus:
    """The status of one node, from the ledger and the failure detector."""

    peer: PeerId
    name: str
    kind: str  # "node" or "operator" (a bridge)
    role: Role | None
    address: str | None  # in the VPN, or in the LAN without one
    underlay: str | None  # HOST:PORT where the gossip network reaches it
    alive: bool
    engine: str  # an EngineState value; "" until the engine reports one
    message: str  # one sentence: what it is doing or waiting for
    os: str = ""
    arch: str = ""
    version: str = ""
    path: str = ""  # how this node reaches it: direct, punched or relayed; empty if unreachable
    relayed_by: str = ""  # the name of a member, or the address of a relay
    path_reason: str = ""
    state: MachineState = MachineState.WAITING
    silent_since: float | None = None  # Unix time; None also if it became unreachable before this agent started
    has_voted: bool = False
    reach: Connectivity = field(default_factory=Connectivity)
    _: KW_ONLY
    details: Mapping[str, str | int] = field(default_factory=dict, hash=False)  # `Job.machine_details`
    lacks_pod_network: bool = False  # see `EngineStatus`

    def names(self, *, preference: int = 0) -> MachineNames:
        """Describe the machine for `find_machine`."""
        return MachineNames(peer=str(self.peer), name=self.name, address=self.address, preference=preference)


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The state of this node and its network."""

    me: MachineStatus
    network_id: str
    phase: str  # a value of `kairos_core.cluster.view.Phase`
    cluster_id: str | None
    guarantee: str  # one sentence: how far this configuration prevents two clusters from forming
    machines: tuple[MachineStatus, ...]  # including this one, sorted by name
    entries: int
    drops: Mapping[str, int]
    plugins: tuple[Mapping[str, str], ...]
    warnings: tuple[str, ...]  # each of `findings` as one sentence, with its fix
    milestones: Mapping[str, float]  # unix time at which: started, discovered, role, attached, engine
    generation: int = 1  # increases when an administrator replaces a lost cluster
    digest: str = ""  # of the ledger, in hexadecimal: nodes with the same digest have the same entries
    networks: Mapping[str, Mapping[str, float]] = field(default_factory=dict)  # the metrics of each network plugin
    verdict: Finding = NO_VERDICT  # the health summary: the first finding of `kairos doctor`
    quorum: int = 0  # votes needed to elect a cluster
    expected: int = 0  # the node count in the token; 0 if it has none
    nat: str = ""  # one sentence: how peers in other networks reach this node; empty if unknown
    _: KW_ONLY
    network_hash: str = ""  # public, in hexadecimal: equal on all members of one network
    facts: Mapping[str, str] = field(default_factory=dict)  # the lines of `Job.facts`, by label
    needed: int = 0  # machines that must be online before the election starts
    findings: tuple[Finding, ...] = ()  # the problems that the status shows
    activities: tuple[Activity, ...] = ()  # the work in progress in the cluster
    searching: str = ""  # why this machine expects to reach a cluster soon, or ""
    has_external_datastore: bool = False  # the cluster's objects are in a database
    is_engine_settled: bool = False  # Kubernetes has tried this agent's configuration
    was_never_ready: bool = False  # a cluster was elected, but none of its masters has ever been ready


class NotGrantedError(ControlError):
    """A bridge has no kubeconfig, because `kairos get-kubeconfig` has not asked the masters to share it yet."""


class Control(ABC):
    """The running node, as the routes of the HTTP API see it. Call it only from the event loop's thread."""

    @abstractmethod
    def status(self) -> NodeStatus:
        """Return the state of this node and its network."""

    def machines(self) -> Sequence[MachineStatus]:
        """Return the `machines` of the status. The agent skips the health checks for this, so it suits polling."""
        return self.status().machines

    @abstractmethod
    def ledger(self, bucket: str | None = None) -> Mapping[str, Mapping[str, Any]]:
        """Return the ledger's visible values as JSON types, by bucket and key. Bytes appear as base64."""

    def entries(self, bucket: str | None = None) -> Iterator[tuple[str, str, Any]]:
        """Yield the ledger's visible entries as (bucket, key, value), grouped by bucket.

        They are a snapshot taken no later than the first item, however slowly the caller iterates.
        """
        tables = [(name, list(table.items())) for name, table in self.ledger(bucket).items()]
        return ((name, key, value) for name, rows in tables for key, value in rows)

    def value(self, bucket: str, key: str) -> Any:
        """Return the value of one ledger entry, or None if the entry does not exist."""
        return self.ledger(bucket).get(bucket, {}).get(key)

    @abstractmethod
    async def put(self, bucket: str, key: str, value: Any) -> None:
        """Write a ledger entry, and wait until it is saved.

        Raises ControlError if a policy or limit forbids it. Raises StoreError if it is written but cannot be saved (a
        full disk); the node then retries by itself.
        """

    @abstractmethod
    async def delete(self, bucket: str, key: str) -> None:
        """Delete a ledger entry. Raises the same errors as `put`."""

    @abstractmethod
    def watch(self) -> AsyncIterator[tuple[str, str, Any]]:
        """Yield (bucket, key, value) for each later change to the ledger. A value of None means a deletion."""

    @abstractmethod
    async def set_role(self, peer: PeerId, role: Role | None) -> None:
        """Set the role that a node should take (None: let the network decide). Raises ControlError."""

    @abstractmethod
    async def new_generation(self, *, force: bool = False) -> int:
        """Abandon the cluster and start a new election. Save the request; return the new cluster's generation number.

        Without `force`, raises ControlError while a master of the cluster is alive and ready.
        """

    async def continue_cluster(self, change: Change, *, after: int, dry_run: bool = False) -> Mapping[str, Any]:
        """Draft a change to the cluster's masters. `after` is its current generation number. Raises ControlError.

        Without an operator key the generation begins now, unless `dry_run` is set. With one, the draft must be signed.
        """
        raise ControlError("this agent does not support requests to change the masters of its cluster")

    @abstractmethod
    async def adopt(self, cluster_id: str) -> None:
        """Move this node to the given cluster. Returns once the request is saved. Raises ControlError."""

    @abstractmethod
    async def leave(self, *, at_once: bool = False) -> None:
        """Make this machine leave the cluster and network permanently, and save the request. Raises ControlError.

        Unless `at_once` is set, the machine first waits until a master has drained and removed it.
        """

    async def ask_to_leave(self, peer: PeerId) -> None:
        """Remove a machine from the cluster and the network, and save the request. Raises ControlError."""
        raise ControlError(f"this node cannot ask {peer} to leave the network. Run on that machine: kairos leave")

    def removal(self, peer: PeerId) -> Mapping[str, Any]:
        """Return the plan and the progress of a machine's removal, as JSON. Raises ControlError."""
        raise ControlError(f"this node cannot remove {peer} from the network. Run on that machine: kairos leave")

    async def checked_removal(self, peer: PeerId) -> Mapping[str, Any]:
        """Like `removal`, but the plan for a master rests on the answers that the other masters give now."""
        return self.removal(peer)

    def replacement(self, name: str, successor: str = "") -> Mapping[str, Any]:
        """Return the plan and the progress of a dead machine's replacement, as JSON. Raises ControlError."""
        raise ControlError(f"this node cannot replace {name}")

    async def replace_machine(self, name: str, successor: str) -> None:
        """Let a machine take over from a dead one, and save the request. Raises ControlError."""
        raise ControlError(f"this node cannot replace {name}")

    async def ping(self, peer: PeerId) -> Mapping[str, Any] | None:
        """Ping a member once. Return the round-trip time and the path as JSON, or None if there is no reply."""
        raise ControlError(f"this agent cannot send pings, so it cannot check the path to {peer}")

    def machines_of_other_clusters(self) -> Mapping[PeerId, MachineNames]:
        """Return the nodes that have the same token, but another network id."""
        return {}

    def warning_for_clients(self) -> str:
        """Return why every answer may be about another cluster than the client expects, or "". It is one ASCII line."""
        return ""

    def absent_machines(self) -> Mapping[PeerId, str]:
        """Return the names of known machines that the status omits: removed ones, and those offline for days."""
        return {}

    async def open_stream(self, peer: PeerId, service: str) -> Stream:
        """Open a stream to a service of another member; see `JobHost.open_stream`. Raises KairosError."""
        raise ControlError(
            f"this agent does not support connections to other nodes, so it cannot reach the service {service!r}"
        )

    def job(self, name: str) -> Job | None:
        """Return one of this node's jobs, or None. A plugin's routes use this to reach the plugin's job."""
        return None

    def insert_names(self, text: str) -> str:
        """Replace each short peer id in a message with the machine's name, if the name is known and unique."""
        return text

    def job_host(self) -> JobHost | None:
        """Return the interface through which background jobs use this node, or None if this node cannot run jobs."""
        return None

    def dashboard_actions(self) -> Sequence[DashboardAction]:
        """Return the commands that plugins let the dashboard run. An agent has none. Raises PluginError."""
        return ()

    def metrics(self) -> Sequence[Metric]:
        """Return the gauges of this node's jobs."""
        return ()

    def history(self) -> Sequence[Event]:
        """Return the recent events of the cluster, oldest first."""
        return ()

    @abstractmethod
    def doctor(self) -> tuple[Finding, ...]:
        """Return the results of the health checks on this node and its network, with suggested fixes."""

    @abstractmethod
    def network(self, name: str) -> Mapping[str, Any]:
        """Return the state of one of this node's network plugins, as JSON. Raises ControlError for an unknown name."""

    @abstractmethod
    async def order(self, network: str, order: Mapping[str, Any]) -> Mapping[str, Any]:
        """Send an admin request to a network plugin; return its response once its writes are saved. Raises
        ControlError."""

    @abstractmethod
    def kubeconfig(self) -> str:
        """Return the cluster's kubeconfig with a server address that works from here. Raises ControlError."""

    def ask_for_kubeconfig(self) -> None:  # noqa: B027 - optional
        """On a worker, ask the masters for the kubeconfig, unless there is an operator key. Raises ControlError."""

    def direct_kubeconfig(self) -> str:
        """Return a kubeconfig for other machines, which never points to a local load balancer. Raises ControlError."""
        return self.kubeconfig()

    def port_readiness(self) -> PortReadiness | None:
        """Return whether kubectl can reach Kubernetes through this node, or None if it has no load balancer."""
        return None

    def order_book(self) -> OrderBook | None:
        """Return the signed orders (administrator commands), or None if this node takes none."""
        return None

    def machines_without_token_orders(self) -> Mapping[PeerId, str]:
        """Return the names of the online machines that are too old for the orders that the token signs."""
        return {}

    def key_disagreement(self) -> Mapping[str, Any] | None:
        """Describe the machines that disagree with this node about the operator key, or return None."""
        return None

    def drafts(self) -> OrderPreview:
        """Return the cluster and node details that a command needs to build a signed order. Raises ControlError."""
        raise ControlError(NO_KEY)

    def members(self) -> Mapping[str, Any]:
        """Return the members, waiting machines and network secret versions, as JSON. Raises ControlError."""
        raise ControlError(NO_KEY)

    async def catch_up(self) -> bool:
        """On a bridge, fetch the present state from a machine. Return False if none answers."""
        return True

    async def refresh_after_sleep(self) -> None:  # noqa: B027 - most agents never sleep
        """On a bridge whose computer has slept, fetch the present state. This takes a few seconds at most."""

    async def submit_orders(self, raws: Sequence[bytes]) -> None:
        """Accept signed orders (all or none), and wait until a machine has saved them.

        A bridge keeps no order that it could not hand to a machine. Raises ControlError, StoreError.
        """
        self.give_orders(raws)

    def give_orders(self, raws: Sequence[bytes]) -> None:
        """Accept signed orders on this agent alone. The whole node stands still until the disk has finished."""
        raise ControlError(NO_KEY)

    def traffic(self) -> Traffic | None:
        """Return the transport's total traffic, or None if traffic is not counted."""
        return None

    def traffic_by_peer(self) -> Mapping[PeerId, Traffic] | None:
        """Return the traffic to each peer (transport and tunnels together), or None if traffic is not counted."""
        return None

    def traffic_by_lane(self) -> Mapping[str, Traffic] | None:
        """Return the traffic by class (datagrams, streams, each network plugin), or None if traffic is not counted."""
        return None
