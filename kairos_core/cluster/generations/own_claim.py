"""Keeps a node's entry in the bucket `decisions` up to date: its cluster, that cluster's age, and the verdicts. No I/O.

The age is published only while there is another cluster, so it costs an ordinary network no traffic.
"""

from __future__ import annotations

from dataclasses import replace

from kairos_core.cluster.actions import Actions, Publication, Spec
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import Moment
from kairos_core.cluster.generations import fencing
from kairos_core.cluster.generations.age import Stopwatch, Uptime
from kairos_core.cluster.generations.verdicts import merged
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.view import View
from kairos_core.ledger import buckets

REFRESH = 0.05
"""The share by which an age grows before it is published again. Two clusters may stay side by side for months."""

MIN_REFRESH = 15.0
"""The shortest time between two publications of an age, in seconds."""


def with_uptime(local: LocalState, moment: Moment, *, is_created: bool = False) -> LocalState:
    """Count the time for which this node has run its cluster. `is_created`: it creates that cluster in this step."""
    durable = local.durable
    if durable.runs is None:
        return local
    saved = durable.uptime
    if saved is None or saved.cluster_id != durable.runs:
        saved = Uptime(cluster_id=durable.runs, created=local.unix_now if is_created else None)
    watch = local.stopwatch
    if watch is None or watch.saved != saved:
        watch = Stopwatch(saved=saved, zero=moment.now - saved.seconds, slept=local.slept, is_exact=is_created)
        local = replace(local, published_age=None)
    watch = watch.advanced(moment.now, local.unix_now, local.slept)
    if watch == local.stopwatch:
        return local
    return replace(local, stopwatch=watch, durable=replace(durable, uptime=watch.saved))


def with_verdicts(local: LocalState, view: View, moment: Moment) -> LocalState:
    """Add the verdicts of other nodes to this node's, and one against its own cluster if that is the newer one."""
    decision = local.durable.ballots.decided
    if view.mandate is not None or decision is None:
        return local
    verdicts = merged([local.durable.verdicts, *view.verdicts.values()])
    watch = _stopwatch_of(local, decision)
    is_open = all(each.cluster_id != decision.cluster_id for each in verdicts)
    if watch and is_open and fencing.rivals(view, decision):
        verdict = fencing.verdict_by_age(view, decision, watch.at_most(moment.now, local.unix_now))
        verdicts = merged([verdicts, (verdict,)]) if verdict else verdicts
    if verdicts == local.durable.verdicts:
        return local
    return replace(local, durable=replace(local.durable, verdicts=verdicts))


def with_own_verdicts(view: View, local: LocalState) -> View:
    """Return the cluster state with this node's verdicts, which may not be published yet."""
    if local.durable.verdicts == view.verdicts.get(view.me, ()):
        return view
    return replace(view, verdicts={**view.verdicts, view.me: local.durable.verdicts})


def with_claim(base: Actions, view: View, spec: Spec, decision: Decision, moment: Moment) -> Actions:
    """Add the publication of this node's entry to the actions."""
    local = base.local
    value = decision.encode()
    if local.durable.verdicts:
        value["verdicts"] = [list(each) for each in local.durable.verdicts]
    if local.durable.never_ready == decision.cluster_id:
        value["never_ready"] = True
    watch = _stopwatch_of(local, decision)
    wake_at = min(base.wake_at, watch.save_at) if watch else base.wake_at
    age = None
    if watch and fencing.rivals(view, decision):
        age = local.published_age
        if age is None or moment.now >= _refresh_at(watch, age.at_least):
            age = watch.age(moment.now, local.unix_now)
        value["age"] = age.encode()
        wake_at = min(wake_at, _refresh_at(watch, age.at_least))
    if age != local.published_age:
        local = replace(local, published_age=age)
    claim = Publication(buckets.DECISIONS, f"{spec.rules.network_id}/{decision.generation}/{view.me}", value)
    return replace(base, local=local, publish=(*base.publish, claim), wake_at=wake_at)


def _stopwatch_of(local: LocalState, decision: Decision) -> Stopwatch | None:
    return local.stopwatch if local.durable.runs == decision.cluster_id else None


def _refresh_at(watch: Stopwatch, published: float) -> float:
    return watch.zero + published + max(MIN_REFRESH, REFRESH * published)
