"""Decides how the cluster's definition changes, and which rollout orders are in force. No I/O.

A master writes the definition, but only the operator can make a machine run other files. So every machine takes
applied settings and release files from a definition only if the operator's current order names them too. The
exception is a machine that lacks Kubernetes or its images, and is about to give itself to these masters anyway.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from kairos_core.version import release_order
from kairos_fleet.definition.differences import Report
from kairos_fleet.definition.kubernetes_target import Target, minor_of
from kairos_fleet.definition.record import KUBERNETES, MAX_BEHIND, SETTINGS, Definition, Outcome
from kairos_fleet.rollout.order import Mode, Order, key_of
from kairos_fleet.rollout.state import Progress, Step
from kairos_fleet.rollout.summary import summarize
from kairos_fleet.rollout.view import View, departed, halt_reason, unchanged

MAX_HALT = 400
"""Characters of the reason for a halt. There is one for each kind of rollout."""


def in_force(definition: Definition, view: View) -> View:
    """Return the view without the orders that are history, and with the outcomes that the definition records."""
    orders = {}
    halts = {}
    behind = {}
    for kind, order in view.orders.items():
        outcome = _outcome_of(definition, order)
        if outcome is None:
            if _has_begun(view, order):
                orders[kind] = order
            continue
        if outcome.halt:
            halts[kind] = Progress(order.id, outcome.attempt, Step.FAILED, outcome.halt)
        if outcome.behind is not None:
            behind[kind] = outcome.behind
        release = definition.kubernetes
        if not (outcome.is_adopted and kind == KUBERNETES and release and release.version != order.target["version"]):
            orders[kind] = replace(order, has_completed=True) if outcome.is_adopted else order
    return replace(view, orders=orders, halts=halts, behind=behind)


def with_outcomes(definition: Definition, view: View) -> Definition:
    """Record the rollouts that have completed or halted. `view` has all signed orders."""
    current = in_force(definition, view)
    for kind, order in current.orders.items():
        known = definition.outcomes.get(kind)
        if known and known.id != order.id and known.time > order.time:
            continue  # another master has seen a newer order
        outcome = _outcome_of(definition, order) or Outcome(id=order.id, time=order.time)
        halt = halt_reason(current, order)[:MAX_HALT]
        if halt or order.attempt > outcome.attempt:
            outcome = replace(outcome, halt=halt, attempt=order.attempt if halt else 0)
        if not outcome.is_adopted and _is_complete(current, order):
            definition = _adopted(definition, order)
            outcome = definition.outcomes[kind]
        if outcome.is_adopted:
            behind = sorted((*map(key_of, unchanged(current, order)), *departed(current, order)))
            outcome = replace(outcome, behind=tuple(behind) if len(behind) <= MAX_BEHIND else None)
        if outcome.halt or outcome.is_adopted:
            definition = replace(definition, outcomes={**definition.outcomes, kind: outcome})
    return definition


def with_restore(definition: Definition, orders: Mapping[str, Order], origin: str) -> Definition:
    """Adopt the version and the applied settings that the restore with the ID `origin` has brought back."""
    for order in orders.values():
        if order.belongs_to(origin) and _outcome_of(definition, order) is None:
            definition = _adopted(definition, order)
    return definition


def with_masters(definition: Definition, masters: Sequence[Report]) -> Definition:
    """Take over each version and shared setting that all masters agree on. The first in `masters` fills any gap."""
    first = next(iter(masters), Report())
    release = definition.kubernetes
    versions = [each.kubernetes for each in masters if minor_of(each.kubernetes)]
    version = _agreed(versions, release.version if release else "")
    if version and first.engine and (release is None or release.version != version):
        definition = _with_target(definition, KUBERNETES, Target(first.engine, version).to_json())
    agent = _agreed([each.agent for each in masters if each.agent], definition.agent)
    if definition.shared is None:
        return replace(definition, agent=agent, shared=first.shared)
    shared = dict(definition.shared)
    if masters and all(each.shared is not None for each in masters):
        tables = [each.shared or {} for each in masters]
        for name in {*shared, *tables[0]}:
            if all(name not in table for table in tables):
                del shared[name]
            elif len({table[name].shown if name in table else None for table in tables}) == 1:
                shared[name] = tables[0][name]
    return replace(definition, agent=agent, shared=shared)


def authorized(definition: Definition, orders: Mapping[str, Order]) -> Definition:
    """Return the definition with only those applied settings and release files that the signed orders name."""
    if (release := definition.kubernetes) is not None:
        named = (each for each in _named(orders.get(KUBERNETES)) if each.get("version") == release.version)
        fallback = Target(release.engine, release.version).to_json()
        definition = _with_target(definition, KUBERNETES, max((fallback, *named), key=lambda each: len(each["files"])))
    order = orders.get(SETTINGS)
    if order is None:
        return _with_target(definition, SETTINGS, {})
    if outcome := _outcome_of(definition, order):
        return _with_target(definition, SETTINGS, order.target if outcome.is_adopted else order.previous or {})
    if definition.settings and definition.settings not in _named(order):
        return _with_target(definition, SETTINGS, order.previous or {})
    return definition


def with_kept_files(definition: Definition, kept: Sequence[Target]) -> Definition:
    """Add the files that masters keep of the definition's release. They replace none that an order names."""
    if (release := definition.kubernetes) is None:
        return definition
    for each in kept:
        release = release.completed_by(each)
    return _with_target(definition, KUBERNETES, release.to_json())


def only_approved(release: Target, approved: Mapping[str, Collection[str]]) -> Target:
    """Return a release with only the files whose hashes are listed for their CPU architecture."""
    files = {
        architecture: {name: blob for name, blob in blobs.items() if blob.digest in approved.get(architecture, ())}
        for architecture, blobs in release.files.items()
    }
    return replace(release, files={architecture: blobs for architecture, blobs in files.items() if blobs})


def first_definition(view: View, cluster: str) -> Definition:
    """Return the definition from which a cluster without one starts: the state before its current rollouts."""
    order = view.orders.get(SETTINGS)
    before = order.previous if order and (order.origin or _has_begun(view, order)) else None
    return Definition(cluster=cluster, targets={SETTINGS: before} if before else {})


def _outcome_of(definition: Definition, order: Order) -> Outcome | None:
    outcome = definition.outcomes.get(order.kind)
    return outcome if outcome and outcome.id == order.id else None


def _has_begun(view: View, order: Order) -> bool:
    """Return False if an order waits for its restore, or was given to machines of which none is left."""
    return not order.origin and (
        not order.positions or any(order.is_planned(p) or view.step(p, order) for p in view.names)
    )


def _is_complete(view: View, order: Order) -> bool:
    """Return True if a rollout has completed. A paused one has not, even while its other machines are offline."""
    is_waiting = order.mode is Mode.PAUSED and any(view.step(p, order) is not Step.DONE for p in view.planned(order))
    return order.has_completed or (summarize(view, order).has_completed and not is_waiting)


def _adopted(definition: Definition, order: Order) -> Definition:
    if order.kind in (KUBERNETES, SETTINGS):
        definition = _with_target(definition, order.kind, order.target)
    outcome = Outcome(id=order.id, time=order.time, is_adopted=True)
    return replace(definition, outcomes={**definition.outcomes, order.kind: outcome})


def _with_target(definition: Definition, kind: str, target: Mapping[str, Any]) -> Definition:
    others = {name: each for name, each in definition.targets.items() if name != kind}
    return replace(definition, targets={**others, kind: target} if target else others)


def _named(order: Order | None) -> list[Mapping[str, Any]]:
    return [each for each in (order.target, order.previous) if each] if order else []


def _agreed(versions: Collection[str], current: str) -> str:
    """Return the version that all masters run. If they differ, return the current one, or else the oldest."""
    oldest = min(versions, key=release_order, default="")
    return oldest if len(set(versions)) == 1 else current or oldest
