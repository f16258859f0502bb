"""One machine's knowledge of the rollouts, and functions that derive which machines change next. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from kairos_core import PeerId
from kairos_fleet.rollout.order import Mode, Order, key_of
from kairos_fleet.rollout.state import MAX_BATCH, Progress, State, Step, Turn

_CHANGING = (Step.APPLYING, Step.REVERTING)


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """A snapshot of the rollout orders, the cluster's machines (`names`), and their possibly outdated progress.

    `masters` comes from the election and signed orders, so a worker cannot add itself. `is_ready` describes Kubernetes
    on this machine, and `is_down` is True once it has not been ready for some time. `has_cordons` is True if this
    master has seen a node that a rollout has cordoned. `wants_local_turn` is True while this master wants to restart
    Kubernetes without an order. `away` has the names of the machines whose ledger entries have expired. `halts` and
    `behind` are what the cluster's definition records, by kind: see `Outcome`.
    """

    me: PeerId
    orders: Mapping[str, Order]
    names: Mapping[PeerId, str]
    alive: frozenset[PeerId]
    masters: frozenset[PeerId]
    states: Mapping[PeerId, State]
    is_ready: bool = False
    is_down: bool = False
    has_cordons: bool = False
    wants_local_turn: bool = False
    away: Mapping[PeerId, str] = field(default_factory=dict)
    halts: Mapping[str, Progress] = field(default_factory=dict)
    behind: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def name(self, peer: PeerId) -> str:
        """Return a machine's name for messages."""
        return self.names.get(peer) or self.away.get(peer) or peer.short

    def progress(self, peer: PeerId, order: Order) -> Progress | None:
        """Return a machine's progress in the current attempt of a rollout, or None if it has reported none."""
        found = self.states[peer].progress.get(order.kind) if peer in self.states else None
        return found if found is not None and found.is_for(order) else None

    def step(self, peer: PeerId, order: Order) -> Step | None:
        """Return the step that a machine has reached in a rollout, or None if it has reported none."""
        return found.step if (found := self.progress(peer, order)) else None

    def unready_masters(self) -> list[PeerId]:
        """Return the other masters that are offline, or whose Kubernetes is not ready."""
        ready = {peer for peer in self.masters & self.alive if peer in self.states and self.states[peer].is_ready}
        return sorted(self.masters - ready - {self.me})

    def planned(self, order: Order) -> list[PeerId]:
        """Return the machines that a rollout order lists, in the sequence in which they are changed."""
        found = (peer for peer in self.names if order.is_planned(peer))
        return sorted(found, key=lambda peer: (order.positions[key_of(peer)], peer))


def halt_reason(view: View, order: Order) -> str:
    """Return why a rollout has halted, or "". Only a master or a machine in the rollout can halt it."""
    tables = (view.states[master].halts for master in sorted(view.masters & view.states.keys()))
    for table in (*tables, view.halts):
        halt = table.get(order.kind)
        if halt is not None and halt.is_for(order):
            return halt.reason
    return failure_among(view, order, view.planned(order))


def is_running(view: View, order: Order) -> bool:
    """Return True unless a rollout is paused, aborted or halted."""
    return order.mode is Mode.RUNNING and not halt_reason(view, order)


def is_in_progress(view: View, order: Order) -> bool:
    """Return True if a rollout is running, and still has a machine to change."""
    return is_running(view, order) and bool(remaining(view, order))


def current_turn(view: View, order: Order) -> Turn | None:
    """Return a rollout's turn. That of an offline master counts only while the rollout waits for that master."""
    for peer in sorted(view.masters & view.states.keys()):
        turn = view.states[peer].turn
        if turn is None or turn.id != order.id:
            continue
        if peer in view.alive or (is_in_progress(view, order) and not order.is_skipped(peer)):
            return turn
    return None


def changing(view: View, order: Order) -> list[PeerId]:
    """Return the online machines that have begun their change in any attempt of a rollout, and not finished it."""
    found = ((peer, view.states[peer].progress.get(order.kind)) for peer in sorted(view.alive & view.states.keys()))
    return [peer for peer, each in found if each and each.id == order.id and each.step in _CHANGING]


def without_skipped_masters(view: View, order: Order, machines: Sequence[PeerId]) -> View:
    """Return the view for a turn of these machines. A turn of workers does not wait for a skipped master that is down.

    Such a turn takes no master down, so it is safe even if the skipped master is only cut off, and holds the lock.
    """
    if view.masters.intersection(machines):
        return view
    return replace(view, masters=view.masters - {peer for peer in view.unready_masters() if order.is_skipped(peer)})


def failure_among(view: View, order: Order, machines: list[PeerId]) -> str:
    """Return the name and reason of the first of these machines that has failed, or ""."""
    for peer in machines:
        if (progress := view.progress(peer, order)) and progress.step is Step.FAILED:
            return f"{view.name(peer)}: {progress.reason}"
    return ""


def remaining(view: View, order: Order) -> list[PeerId]:
    """Return the machines that a rollout still has to change, in order. Workers are omitted while they are offline."""
    planned = [peer for peer in view.planned(order) if peer in view.alive or peer in view.masters]
    is_waiting = (Step.PREPARED, *_CHANGING)
    late = sorted(peer for peer in view.alive if order.applies_to(peer) and view.step(peer, order) in is_waiting)
    machines = [*planned, *late]
    if order.masters_first:
        machines = [*(peer for peer in planned if peer in view.masters), *sorted(view.masters), *machines]
    if order.has_completed:  # the report of a master that is off expires after a day
        machines = [peer for peer in machines if peer in view.alive or peer in view.states]
    return [peer for peer in dict.fromkeys(machines) if view.step(peer, order) is not Step.DONE]


def unchanged(view: View, order: Order) -> list[PeerId]:
    """Return the machines of a rollout's plan that have not made its change, however long they have been offline.

    The progress of an offline machine expires, so for a complete rollout only the definition can tell.
    """
    machines = [*view.planned(order), *sorted(filter(order.is_planned, view.away))]
    if order.kind in view.behind:
        machines = [peer for peer in machines if key_of(peer) in view.behind[order.kind]]
    elif order.has_completed:
        machines = view.planned(order)
    return [peer for peer in machines if view.step(peer, order) is not Step.DONE]


def departed(view: View, order: Order) -> list[str]:
    """Return the keys of the machines that have left the cluster while a complete rollout waited for them."""
    behind = [key for key in view.behind.get(order.kind, ()) if key in order.positions]
    members = {key_of(peer) for peer in (*view.names, *view.away)} if behind else ()
    return [key for key in behind if key not in members]


def unprepared(view: View, order: Order) -> list[PeerId]:
    """Return the remaining machines that are not yet prepared for a rollout. No batch starts until all are."""
    return [peer for peer in remaining(view, order) if view.step(peer, order) is not Step.PREPARED]


def still_preparing(view: View, order: Order) -> list[PeerId]:
    """Return the online machines that delay a rollout because they have not reported a result of their preparation."""
    online = (peer for peer in remaining(view, order) if peer in view.alive)
    return [peer for peer in online if view.step(peer, order) in (None, Step.PREPARING)]


def next_machines(view: View, order: Order) -> tuple[PeerId, ...]:
    """Return the machines that a rollout changes next: one master, one machine that is catching up, or some workers."""
    machines = remaining(view, order)
    if not machines or unprepared(view, order):
        return ()
    first = machines[0]
    if first in view.masters or not order.is_planned(first):
        return (first,)
    batch = order.positions[key_of(first)]
    together = (peer for peer in machines if order.positions.get(key_of(peer)) == batch)
    return tuple(peer for peer in together if peer not in view.masters)[:MAX_BATCH]
