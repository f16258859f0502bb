"""The configured input of a node's controller (`Spec`), and its output (`Actions`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core.cluster.election import Rules
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.node_removal import NodeRemoval
from kairos_core.cluster.paxos import Decision
from kairos_core.model import NodePlan, PeerId, Role
from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class Spec:
    """The role and the rules that this node is configured for."""

    name: str
    rules: Rules
    kind: str = "node"
    wish: Role | None = None
    has_engine: bool = True  # without one the node only coordinates
    automatic: bool = True  # roles are decided by the network; else only `wish` counts
    datastore: SecretStr | None = None
    cluster_token: Callable[[str], SecretStr] = field(default=lambda _: SecretStr(""), repr=False)
    """Returns the token that follows from the network's: clusters that began without random ones have it."""
    make_token: Callable[[], SecretStr] | None = None
    """Returns a new random token. None: clusters begin with `cluster_token`."""
    site: str = ""
    """Where the machine stands, if it says so: masters are taken from one site if possible."""
    outage: float = 300.0
    """Seconds without a ready master after which this node supports a new generation that one member asks for. Raising
    it lets operators wait longer for a new cluster; lowering it lets one hostile worker use a shorter failure."""
    patience: float = 300.0
    """Seconds of silence after which a master counts as lost and is replaced. Raising it leaves the control plane one
    short for longer; lowering it makes another master because a machine was restarted."""


@dataclass(frozen=True, slots=True)
class Publication:
    """An entry that this node should have in the ledger."""

    bucket: str
    key: str
    value: Mapping[str, Any] | list[Any] | None  # None deletes


@dataclass(frozen=True, slots=True)
class Actions:
    """The actions to take, in this order: save `local.durable`, publish, apply the plan, share the secrets, report."""

    local: LocalState
    publish: tuple[Publication, ...] = ()
    plan: NodePlan | None = None
    dismiss: bool = False  # remove Kubernetes from this machine
    stop: bool = False  # stop Kubernetes on this machine, and keep all that it has
    expel: tuple[NodeRemoval, ...] = ()  # take these nodes out of the cluster
    share: Mapping[str, tuple[PeerId, ...]] = field(default_factory=dict)
    role: Role | None = None
    decision: Decision | None = None
    fenced_by: Decision | None = None  # the cluster that stays, where two were found and ours does not
    phase: str = "discovering"
    message: str = ""
    wake_at: float = float("inf")
