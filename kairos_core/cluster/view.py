"""The view of one cluster, as values. `view_builder` reads them from the ledger's entries."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter
from typing import Any

from kairos_core.cluster.paxos import Ballot, Decision, VoterRegister
from kairos_core.deprecation import keep_old_names
from kairos_core.model import API_PORT, PeerId, Role

GENERATION_BYTES = 4

MAX_SENTENCE = 256
"""Characters of a report's message that are read. Raising it lets every node's table grow by as much."""

MAX_OWN = 2048
"""Characters of a message that a node shows of itself alone."""


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """A member as it describes itself in `peers`."""

    peer: PeerId
    name: str = ""
    kind: str = "node"  # or "operator": a bridge, which takes no role and has no vote
    wish: Role | None = None  # what p2p.role forces
    incarnation: str = ""  # random at first start; a wiped disk has another
    serves: str = ""  # the cluster whose control plane is on its disk
    node: str = ""  # its name in Kubernetes
    seal_key: bytes = b""  # X25519, for secrets
    reads: tuple[str, ...] = ()  # secrets that older versions do not know
    addresses: tuple[str, ...] = ()
    os: str = ""
    arch: str = ""
    version: str = ""
    site: str = ""  # where it stands, if it says so
    twin: str = ""  # another machine with this identity, from a copied disk


@dataclass(frozen=True, slots=True)
class Report:
    """The state of a node in its own report."""

    role: str = ""
    engine: str = ""
    phase: str = ""
    message: str = ""
    address: str = ""


def shortened(message: str) -> str:
    """Cut a message to MAX_SENTENCE, the length that others read: after a sentence if one fits, else after a word."""
    if len(message) <= MAX_SENTENCE:
        return message
    sentences, stop, _ = message[:MAX_SENTENCE].rpartition(". ")
    words = message[: MAX_SENTENCE - 2]
    return f"{sentences}." if stop else f"{words.rpartition(' ')[0] or words} …"


@dataclass(frozen=True, slots=True)
class ApiServer:
    """A master's API server that is up: the host and the port where it is reached.

    `node_ip` is the master's own address if `endpoint` is an elastic IP, and empty otherwise.
    """

    peer: PeerId
    cluster_id: str
    endpoint: str
    port: int = API_PORT
    node_ip: str = field(default="", kw_only=True)


@dataclass(frozen=True, slots=True)
class Departure:
    """The request of a node that leaves a cluster: its name there, and whether its Kubernetes has ended.

    `stays`: only its role as a master ends; the machine joins again as a worker.
    """

    node: str
    stopped: bool = False
    stays: bool = False


@dataclass(frozen=True, slots=True)
class RemovalStatus:
    """The report of a master about a node that leaves: the node is out of the cluster, or why not yet.

    `stopped` if the Kubernetes of the node had ended before: then it cannot have come back since.
    """

    is_done: bool
    message: str = ""
    stopped: bool = False
    secrets: tuple[str, ...] | None = None  # that the pods of a revoked node used; None where unknown

    @property
    def content(self) -> Mapping[str, Any]:
        """The value to publish."""
        listed = {} if self.secrets is None else {"secrets": list(self.secrets)}
        return {"done": self.is_done, "message": self.message, "stopped": self.stopped, **listed}


@dataclass(frozen=True, slots=True)
class OrderedState:
    """The operator's signed orders for one cluster; `mandate` reads them."""

    roles: Mapping[PeerId, Role] = field(default_factory=dict)
    spares: frozenset[PeerId] = frozenset()  # may take the place of a master
    operators: frozenset[PeerId] = frozenset()  # get the kubeconfig
    revoked: Mapping[PeerId, str] = field(default_factory=dict)  # each with its name in Kubernetes
    cluster: Decision | None = None  # of the latest generation that the operator has begun or confirmed

    def may_lead(self, peer: PeerId) -> bool:
        """Say whether the operator has named a node as a master, or as a spare for one."""
        return peer in self.spares or (peer in self.roles and self.roles[peer].is_master)


@dataclass(frozen=True)
class View:
    """One cluster, as this node sees it at one moment."""

    me: PeerId
    generation: int = 1  # the latest that counts
    asked: int = 0  # the next one that somebody asks for, 0 for none
    supported: int = 0  # the one for which this node has spoken
    nodes: Mapping[PeerId, NodeEntry] = field(default_factory=dict)
    alive: frozenset[PeerId] = frozenset()  # includes me
    prepares: Mapping[PeerId, Ballot] = field(default_factory=dict)
    registers: Mapping[PeerId, VoterRegister] = field(default_factory=dict)
    proposals: Mapping[PeerId, tuple[Ballot, Decision]] = field(default_factory=dict)
    servers: tuple[ApiServer, ...] = ()
    claims: Mapping[PeerId, Decision] = field(default_factory=dict)  # the decision that each node follows
    assignments: Mapping[tuple[str, PeerId], tuple[PeerId, ...]] = field(default_factory=dict)
    epochs: Mapping[tuple[str, PeerId], int] = field(default_factory=dict)  # how often each assignment has changed
    expelled: Mapping[tuple[str, PeerId], tuple[PeerId, ...]] = field(default_factory=dict)  # masters replaced by those
    overrides: Mapping[PeerId, Role] = field(default_factory=dict)
    setters: Mapping[PeerId, PeerId] = field(default_factory=dict)  # on which node each of these was set
    reports: Mapping[PeerId, Report] = field(default_factory=dict)
    departures: Mapping[tuple[str, PeerId], Departure] = field(default_factory=dict)  # who leaves which cluster
    farewells: Mapping[tuple[str, PeerId, PeerId], RemovalStatus] = field(
        default_factory=dict
    )  # cluster, leaver, master
    hidden_voters: frozenset[PeerId] = frozenset()  # see `screen`
    hidden_votes: Mapping[PeerId, VoterRegister] = field(default_factory=dict)  # they help to prove a decision
    mandate: OrderedState | None = None  # None: the network names no operator's key

    @property
    def revoked(self) -> Mapping[PeerId, str]:
        """The revoked machines, each with its name in Kubernetes."""
        return self.mandate.revoked if self.mandate else {}

    @property
    def confirmed(self) -> Decision | None:
        """The cluster of this generation, if the operator has signed one."""
        cluster = self.mandate.cluster if self.mandate else None
        return cluster if cluster and cluster.generation == self.generation else None

    def wish_of(self, peer: PeerId) -> Role | None:
        """Return the forced role of a node: from `role set`, else from its configuration; None for one that leaves."""
        return self._wishes.get(peer)

    def candidates(self) -> tuple[PeerId, ...]:
        """Return the living nodes that count towards the cluster: no operators, none that is forced to `none`."""
        return self._candidates

    def members(self) -> frozenset[PeerId]:
        """Return the nodes that count towards the cluster, dead or alive."""
        return frozenset(self._members)

    def voters(self) -> frozenset[PeerId]:
        """Return all nodes that may have voted, dead or alive: a vote that cannot be seen must be outnumbered."""
        return self._voters

    @cached_property
    def _wishes(self) -> dict[PeerId, Role | None]:
        configured = {peer: node.wish for peer, node in self.nodes.items() if node.wish}
        return {**configured, **self.overrides, **dict.fromkeys(self._leaving, Role.NONE)}

    @cached_property
    def _leaving(self) -> list[PeerId]:
        return [peer for (_, peer), departure in self.departures.items() if not departure.stays]

    @cached_property
    def _members(self) -> list[PeerId]:
        wishes = self._wishes
        return [p for p, node in self.nodes.items() if node.kind == "node" and wishes.get(p) is not Role.NONE]

    @cached_property
    def _voters(self) -> frozenset[PeerId]:
        return frozenset((*self._members, *self.registers, *self.hidden_voters))

    @cached_property
    def _candidates(self) -> tuple[PeerId, ...]:
        return tuple(sorted((p for p in self._members if p in self.alive), key=_public_key))


_public_key = attrgetter("public_key")


keep_old_names(__name__)
