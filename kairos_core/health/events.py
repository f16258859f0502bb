"""Records a cluster's recent events by comparing each snapshot of the cluster with the previous one. No I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

from kairos_core.cluster.view import Phase
from kairos_core.health.situation import Situation
from kairos_core.model import EngineState, PeerId, Role, Severity

MAX_EVENTS = 100
"""Maximum number of events that an agent keeps. Each uses about 250 bytes."""

_Change = tuple[Severity, str]
_ROLES: dict[str, str] = {role: "is a master" if role.is_master else "is a worker" for role in Role}
_ROLES[Role.NONE] = "does not run Kubernetes"
_ENGINES: dict[str, _Change] = {
    EngineState.READY: (Severity.OK, "runs Kubernetes"),
    EngineState.FAILED: (Severity.WRONG, "cannot run Kubernetes"),
}


@dataclass(frozen=True, slots=True)
class Event:
    """A change in the cluster, and the Unix time at which this node saw it."""

    at: float
    verdict: Severity
    message: str


class History:
    """The last `MAX_EVENTS` events since the agent started, and the Unix time when each machine stopped answering."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=MAX_EVENTS)
        self.silent_since: dict[PeerId, float] = {}
        self._before: Situation | None = None

    def note(self, now: Situation, unix_now: float) -> None:
        """Record the cluster's changes since the previous call as events. Unchanged parts of its state are skipped."""
        before = self._before
        self._before = now
        if before is not None:
            changes = (*self._liveness(before, now, unix_now), *_decision(before, now), *_reports(before, now))
            self.events.extend(Event(unix_now, *change) for change in changes)

    def _liveness(self, before: Situation, now: Situation, unix_now: float) -> Iterator[_Change]:
        if before.view.nodes is now.view.nodes and before.view.alive == now.view.alive:
            return
        known = before.nodes
        nodes = now.nodes
        were_here = known & before.view.alive
        here = nodes & now.view.alive
        gone = known - nodes
        come = here - were_here
        lost = (were_here & nodes) - here
        back = come.intersection(self.silent_since)
        for peer in gone | back:
            self.silent_since.pop(peer, None)
        self.silent_since.update(dict.fromkeys(lost, unix_now))
        for situation, peers, verdict, of_one, of_many in (
            (before, gone, Severity.NOTE, "has left", "have left"),
            (now, come - back, Severity.OK, "is online", "are online"),
            (now, back, Severity.OK, "answers again", "answer again"),
            (now, lost, Severity.WRONG, "does not answer", "do not answer"),
        ):
            if peers:
                event = of_one if len(peers) == 1 else of_many
                yield verdict, f"{situation.names_of(peers)} {event}"


def _decision(before: Situation, now: Situation) -> Iterator[_Change]:
    if now.decision is not None and now.decision != before.decision:
        yield Severity.OK, f"{now.name_of(now.decision.init)} is the first master of cluster {now.decision.cluster_id}"


def _reports(before: Situation, now: Situation) -> Iterator[_Change]:
    """Yield changes of node role and Kubernetes state. Skip a machine's first report, which may be months old."""
    if before.view.reports is now.view.reports:
        return
    for peer, report in now.view.reports.items():
        old = before.view.reports.get(peer, report)
        if old is report or peer not in now.view.nodes or now.view.nodes[peer].kind != "node":
            continue
        if report.role != old.role and report.role in _ROLES:
            yield Severity.NOTE, f"{now.name_of(peer)} {_ROLES[report.role]}"
        if report.engine != old.engine and report.engine in _ENGINES and report.phase != Phase.LEAVING:
            verdict, words = _ENGINES[report.engine]
            yield verdict, f"{now.name_of(peer)} {words}"
