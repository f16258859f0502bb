"""The local state of a node, which its controller carries from one step to the next."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.rounds import Candidacy
from kairos_core.cluster.generations.age import Age, Stopwatch
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.model import Attachment, EngineState, EngineStatus, NodePlan, PeerId
from kairos_core.settings import SecretStr


@dataclass(frozen=True, slots=True)
class Restore:
    """A request to restore a snapshot. `origin` is the ID of the restore.

    `plan` is the node's Kubernetes configuration. After the restore, it contains the snapshot's join tokens.
    """

    origin: str
    plan: NodePlan


@dataclass(frozen=True, slots=True)
class LocalState:
    """The controller's state in this process. Each call of `reconcile` returns an updated copy."""

    durable: DurableState
    candidacy: Candidacy = field(default_factory=Candidacy)
    attachment: Attachment | None = None
    tls_names: tuple[str, ...] = ()  # additional addresses of this machine for the API server's certificate
    joined: str | None = None  # the API server that this process joined through; kept, so nothing restarts
    known: frozenset[str] = frozenset()  # API servers that Kubernetes has learned of since
    queued: float | None = None  # since when this master has been waiting to join (monotonic)
    unserved: float | None = None  # since when no master is ready (monotonic)
    absent: Mapping[PeerId, float] = field(default_factory=dict)  # since when masters are silent (monotonic)
    engine: EngineStatus = field(default_factory=lambda: EngineStatus(EngineState.ABSENT))
    join_token: JoinToken | None = None  # the newest that any master shares, including this one
    worker_token: SecretStr | None = None  # the separate join token for workers, if masters share one
    is_dismissed: bool = False  # this process has removed Kubernetes from the machine
    is_stopped: bool = False  # this process has stopped Kubernetes and kept its data
    restored: Restore | None = None  # the snapshot that this process has restored
    unix_now: float = 0.0  # the wall time of this step
    slept: float = 0.0  # seconds of suspend, which the monotonic time omits
    behind: float | None = None  # since when another cluster is ahead (monotonic)
    stopwatch: Stopwatch | None = None  # continues `durable.uptime`
    published_age: Age | None = None  # None unless there is another cluster
