"""The durable state of a node: its promises and votes in the election, and the cluster on its disk."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import StrEnum

from kairos_core.cluster.election.paxos import Ballots, Decision, Recovery
from kairos_core.cluster.generations.age import Uptime
from kairos_core.cluster.generations.verdicts import Verdict
from kairos_core.settings import SecretStr


class Leaving(StrEnum):
    """Whether this machine is leaving the cluster, and whether it must wait for a master to remove it."""

    NO = ""
    ORDERLY = "orderly"
    AT_ONCE = "at once"


@dataclass(frozen=True, slots=True)
class ClusterTokens:
    """A new cluster's random join tokens: `masters` grants admin access, `workers` does not."""

    cluster_id: str
    masters: SecretStr
    workers: SecretStr | None  # None if a continued cluster has one token for all nodes


@dataclass(frozen=True, slots=True)
class DurableState:
    """The state that survives a restart of this process and a power cut."""

    incarnation: str
    ballots: Ballots = field(default_factory=Ballots)
    intent: str | None = None  # the cluster that this disk has begun to initialise
    node_name: str | None = None
    generation: int = 1  # of `ballots` and `intent`; 0 after lost state, until a peer is seen
    runs: str | None = None  # the cluster whose Kubernetes was last started here
    serves: bool = False  # as a master: its data is on this disk
    past: tuple[str, ...] = ()  # the clusters of earlier generations, in the history of this node's cluster
    leaving: Leaving = Leaving.NO  # the administrator wants this machine to leave the network permanently
    tokens: ClusterTokens | None = None  # of the cluster in `intent`; None if its token is derived
    origin: str = ""  # the restore that this master's data comes from
    is_demoted: bool = False  # outdated data is here until it has run as a worker
    is_moving: bool = False  # it is a master with outdated data or that of another cluster, and is not ready yet
    replaces: str = ""  # the peer id of the machine that this one has taken over from
    name: str = ""  # that machine's name, if it is not this machine's host name
    uptime: Uptime | None = None  # of the cluster in `runs`
    verdicts: tuple[Verdict, ...] = ()  # on the clusters that have met in this network
    used: str = ""  # on a master: its cluster, once that is known to be in use
    never_ready: str = ""  # its cluster, until a master may have been ready; see `generations.first_start`

    @classmethod
    def after_loss(cls, incarnation: str) -> DurableState:
        """Return the initial state of a node that lost its Paxos promises. It must recover them before it votes."""
        return cls(incarnation, Ballots(recovery=Recovery()), generation=0)

    @property
    def served(self) -> str:
        """The ID of the cluster whose control plane data is on this node's disk, or "" if there is none."""
        return (self.runs or "") if self.serves else ""


def in_generation(durable: DurableState, generation: int) -> DurableState:
    """Return the node's state for the election of a new cluster generation.

    The node forgets its earlier votes, and any earlier intention to create a cluster.

    It never takes part in an earlier generation again. The cluster on its disk stays until it joins another.
    """
    if generation <= durable.generation:
        return durable
    if durable.generation == 0:  # this node may have voted in this generation before it lost its state
        return replace(durable, generation=generation)
    decision = durable.ballots.decided
    past = tuple(dict.fromkeys((*durable.past, decision.cluster_id)))[-16:] if decision else durable.past
    return replace(durable, ballots=Ballots(), intent=None, generation=generation, past=past)


def forgotten(durable: DurableState, published_incarnation: str) -> DurableState:
    """Return the node's state, switched to vote recovery if the ledger shows that its disk was replaced.

    With a fresh election file the promises of the earlier disk are lost, and the node must recover. Otherwise the state
    does not change.
    """
    is_fresh = durable.ballots == Ballots() and durable.generation == 1
    if not is_fresh or published_incarnation in ("", durable.incarnation):
        return durable
    return replace(durable, ballots=Ballots(recovery=Recovery()), generation=0)


def _new_incarnation(draw: Callable[[], float]) -> str:
    return f"{int(draw() * (1 << 52)):013x}{int(draw() * (1 << 52)):013x}"


def fenced_off(before: DurableState, after: DurableState, draw: Callable[[], float]) -> DurableState:
    """Give a node that lost its votes a new disk ID (incarnation), so that it never creates a cluster twice.

    A node that still has its intent keeps its incarnation, and continues with the cluster on its disk.
    """
    has_started_recovery = after.ballots.recovery is not None and before.ballots.recovery is None
    if not has_started_recovery or after.intent is not None:
        return after
    return replace(after, incarnation=_new_incarnation(draw))


def switched_to(durable: DurableState, decision: Decision) -> DurableState:
    """Return the state of a node that follows `decision` from now on. A rival cluster does not inherit its history."""
    ours = durable.ballots.decided
    past = durable.past if ours is None or ours.cluster_id == decision.cluster_id else ()
    durable = in_generation(durable, decision.generation)
    return replace(durable, ballots=replace(durable.ballots, decided=decision), past=past)


def adopted(durable: DurableState, decision: Decision) -> DurableState:
    """Return the state of a node that abandons its current cluster and joins the cluster in `decision`."""
    durable = switched_to(durable, decision)
    intent = durable.intent if durable.intent == decision.cluster_id else None
    mine = durable.runs == decision.cluster_id and intent is not None
    return replace(durable, intent=intent, serves=durable.serves and mine)


def without_kubernetes(durable: DurableState, draw: Callable[[], float]) -> DurableState:
    """Return the state of a node after Kubernetes and its data were removed.

    It gets a new incarnation, as after a disk loss, so that a first master never initialises its cluster again.
    """
    durable = replace(durable, incarnation=_new_incarnation(draw), intent=None, tokens=None)
    return replace(durable, runs=None, serves=False, origin="", is_demoted=False, is_moving=False)
