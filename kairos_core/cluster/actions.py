"""The configured input of a node's controller (`Spec`), and its output (`Actions`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Rules
from kairos_core.cluster.local_state import LocalState, Restore
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import Phase
from kairos_core.model import NodePlan, PeerId, Role
from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class Spec:
    """The role and the election rules that are configured for this node."""

    name: str
    rules: Rules
    kind: str = "node"
    wish: Role | None = None  # the role requested by p2p.role
    has_engine: bool = True  # without one the node only coordinates
    automatic: bool = True  # the network decides roles; otherwise only p2p.role counts
    datastore: SecretStr | None = None
    cluster_token: Callable[[str], SecretStr] = field(default=lambda _: SecretStr(""), repr=False)
    """Returns the join token derived from the network token, for clusters created without random tokens."""
    make_token: Callable[[], SecretStr] | None = None
    """Returns a new random token. None: clusters begin with `cluster_token`."""
    site: str = ""
    """The machine's site, if configured. Masters are chosen from one site if possible."""
    is_metered: bool = False
    """Whether the machine is on a link that is paid by volume."""
    outage: float = 300.0
    """Seconds without a ready master after which this node supports a single member's request for a new generation. A
    higher value delays recovery; a lower one lets a malicious worker exploit a shorter outage."""
    patience: float = 300.0
    """Seconds of silence after which a master counts as lost and is replaced. A higher value leaves the control plane
    degraded for longer; a lower one may replace a master that is only rebooting."""
    awaits_restore: bool = False
    """Whether the first generation has no cluster of its own. See `Terms.awaits_restore`."""
    uses_vpn: bool = False
    """Whether Kubernetes runs over the VPN."""
    infers_quorum: bool = False
    """Whether this is a bridge that cannot know the quorum, and may trust every member. See `rounds.bridge_quorum`."""


@dataclass(frozen=True, slots=True)
class Publication:
    """An entry that this node should have in the ledger."""

    bucket: str
    key: str
    value: Mapping[str, Any] | list[Any] | None  # None deletes


@dataclass(frozen=True, slots=True)
class Actions:
    """A node's next actions, in order: save its state, publish entries, configure Kubernetes, share secrets, report."""

    local: LocalState
    publish: tuple[Publication, ...] = ()
    plan: NodePlan | None = None
    expected: NodePlan | None = None  # the first plan, while only its `join` is unknown
    dismiss: bool = False  # remove Kubernetes from this machine
    stop: bool = False  # stop Kubernetes on this machine, but keep its data
    expel: tuple[NodeRemoval, ...] = ()  # drain and remove these nodes
    share: Mapping[str, tuple[PeerId, ...]] = field(default_factory=dict)
    role: Role | None = None
    decision: Decision | None = None
    fenced_by: Decision | None = None  # the winning cluster, if two exist and ours lost
    phase: Phase = Phase.DISCOVERING
    message: str = ""
    wake_at: float = float("inf")
    restore: Restore | None = None  # replace this machine's datastore
    is_held: bool = False  # it keeps an old control plane until `kairos cluster adopt`
    needed: int = 0  # the number of nodes that it waits for before the election, or 0


def with_durable(base: Actions, **changes: Any) -> Actions:
    """Return the actions with these fields of the durable state changed, or the same object if none differs."""
    if all(getattr(base.local.durable, name) == value for name, value in changes.items()):
        return base
    return replace(base, local=replace(base.local, durable=replace(base.local.durable, **changes)))
