"""Warns about etcd with only two masters, or with slow links between masters: each write needs a majority."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kairos_app.health.missing_masters import advise_more_masters, workers_of
from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.masters import master_departure, roles
from kairos_core.cluster.view import View
from kairos_core.health.situation import Situation
from kairos_core.model import Command, Finding, PeerId, Remedy, Role, Severity

MAX_ROUND_TRIP = 0.05
"""Round-trip time in seconds above which two masters count as far apart. etcd's heartbeat interval should be about one
round trip (etcd.io, Tuning). k3s uses 0.5 s, which leaves a margin."""


def examine_distance(view: View, decision: Decision | None, round_trips: Mapping[PeerId, float]) -> Iterator[Finding]:
    """Yield a finding if this node is a master and its `round_trips` to the other masters are slow."""
    masters = roles.masters(view, decision) if decision is not None else set()
    if view.me not in masters:
        return
    far = sorted(
        (-round_trips[peer], view.nodes[peer].name)
        for peer in masters & view.alive & round_trips.keys() & view.nodes.keys()
        if round_trips[peer] > MAX_ROUND_TRIP
    )
    if far:
        names = ", ".join(f"{name} ({-trip * 1000:.0f} ms)" for trip, name in far)
        message = f"masters are far from this one: {names}; every write to the cluster waits for a majority of masters"
        remedy = Remedy(
            "set p2p.site on all machines, one name per location, so that new masters are chosen from one site. Then, "
            "once that site has a worker to take its place, move the far master's volumes away. To erase its "
            f"Kubernetes data, run on {far[0][1]}: ",
            Command("kairos leave"),
        )
        yield Finding("distance", Severity.NOTE, message, remedy, code="masters-far-apart")


def examine_etcd_size(it: Situation) -> Iterator[Finding]:
    """Yield a finding if etcd has two members. Call this only for a cluster without an external datastore."""
    view = it.view
    decision = it.decision
    masters = it.masters
    if len(masters) != 2 or (decision is None and all(view.reports[peer].role != Role.HA for peer in masters)):
        return
    message = f"etcd has two members, {it.names_of(masters)}: the Kubernetes API stops if either one fails"
    remedy = _one_or_three(it, decision) if decision else f"add a third master: a machine with p2p.role: {Role.HA}"
    yield Finding("etcd", Severity.NOTE, message, remedy, code="two-etcd-members")


def _one_or_three(it: Situation, decision: Decision) -> Remedy:
    """Return how to get a third master, and without a machine for that also how to go down to one."""
    more = advise_more_masters(it, 3)
    if workers_of(it.view):
        return more
    additional = (peer for peer in it.masters if not master_departure.is_first_master(it.view, decision, peer))
    demote = Command(f"kairos role set {min(map(it.unique_name_of, additional))} {Role.WORKER}")
    return Remedy(more, ". Until then, one master is safer than two: ", demote)
