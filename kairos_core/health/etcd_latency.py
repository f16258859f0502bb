"""Finds masters that are far from each other: etcd, their datastore, waits for most of them at each change."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from kairos_core.cluster import roles
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import View
from kairos_core.model import Finding, PeerId, Severity

MAX_ROUND_TRIP = 0.05
"""Seconds between two masters from which on they are far apart. Raising it keeps quiet about slower clusters. etcd's
heartbeats should be about a round trip apart (etcd.io, Tuning). Those of k3s are 0.5 s apart, which leaves room."""


def examine_distance(view: View, decision: Decision | None, round_trips: Mapping[PeerId, float]) -> Iterator[Finding]:
    """Yield a finding if this node is a master, and others are far away; `round_trips` are those from this node."""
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
        message = f"masters are far from this one: {names}; each change of the cluster waits for most of them"
        remedy = (
            "set p2p.site on all machines, one word for each place: new masters then come from one site. To have one "
            f"in place of {far[0][1]}, then on that machine: kairos leave"
        )
        yield Finding("distance", Severity.NOTE, message, remedy)
