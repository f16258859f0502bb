"""Builds a snapshot of one cluster's state (a `View`) from the ledger's entries, ignoring malformed ones.

Several clusters may share one network: keys start with the cluster's network ID, and other clusters' entries are
ignored. Each row of the view comes from the one entry whose key names the row and the author, so the view never depends
on the order in which entries arrived.

A `ViewBuilder` tracks a ledger and parses each entry once, because a node with thousands of entries needs the view many
times a second. It returns the same view as `read_view`, which parses all entries on each call.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.generations.histories import Position
from kairos_core.cluster.view import (
    OrderedState,
    View,
)
from kairos_core.cluster.view_rows import MALFORMED, READERS, Claim, Row
from kairos_core.ledger import buckets
from kairos_core.ledger.entry import Entry, pack
from kairos_core.ledger.ledger import is_visible, shown_from, shown_until
from kairos_core.model import PeerId, Role

Place = tuple[str, str]
"""A bucket and a key."""

GENERATION_REACH = 1 << 16
"""How far above our own generation a request may be and still count. Stops a member from requesting the last possible
generation, which would block all later ones. A machine that misses more generations than this cannot catch up."""

EVER = float("inf")


@dataclass(frozen=True, slots=True)
class Electorate:
    """Defines who may start a new cluster generation: either a quorum of members, or a single master.

    With an `OrderedState` (the network has an operator key), only signed orders start generations and set roles.
    """

    quorum: int = 1
    masters: frozenset[PeerId] = frozenset()
    mandate: OrderedState | None = None
    cluster: Decision | None = None  # the one that this node follows
    is_running: bool = False  # that cluster runs on this node
    history: frozenset[str] = frozenset()  # a vote must replace one of these, if any

    @property
    def cluster_id(self) -> str:
        return self.cluster.cluster_id if self.cluster else ""


ANYBODY = Electorate()


def read_view(
    entries: Iterable[Entry], me: PeerId, alive: frozenset[PeerId], network_id: str, generation: int = 1
) -> View:
    """Build a snapshot of the cluster `network_id` from a ledger's visible entries. Never raises.

    `generation` is the lowest that this node takes part in. Of the election only the latest generation is read.
    """
    reading = ViewBuilder(network_id)
    for entry in entries:
        reading.note(entry, stands=True)
    return reading.view(me, alive, None, generation)


class ViewBuilder:
    """Keeps the snapshot of one cluster's state up to date. Register its `note` method with `Ledger.follow`."""

    def __init__(self, network_id: str) -> None:
        self._network_id = network_id
        self._generation = 0
        self._electorate: Electorate | None = None  # of the last view
        self._position: Position | None = None
        self._asked: dict[PeerId, int] = {}  # the generations in the entries of nodes
        self._asked_elsewhere: list[int] = []  # those that replace only other clusters, the latest first
        self._claims: dict[PeerId, Claim] = {}
        self._continuations: list[Decision] = []  # the latest first
        self._ahead = 0
        self._entries: dict[Place, Entry] = {}
        self._changed: set[Place] = set()
        self._rows: dict[str, dict[str, Row]] = {bucket: {} for bucket in (*READERS, buckets.GENERATIONS)}
        self._tables: dict[str, dict[Any, Any]] = {bucket: {} for bucket in self._rows}
        # The span in which no entry appears or expires.
        self._from = EVER
        self._until = -EVER
        self._view: View | None = None
        self._alive: frozenset[PeerId] | None = None  # the live peers of that view

    def note(self, entry: Entry, *, stands: bool) -> None:
        """Record that a ledger entry was added or removed, so that the next cluster snapshot includes the change."""
        if entry.bucket in self._rows:
            place = (entry.bucket, entry.key)
            self._changed.add(place)
            if stands:
                self._entries[place] = entry
            else:
                self._entries.pop(place, None)

    def view(
        self,
        me: PeerId,
        alive: frozenset[PeerId],
        unix_now: float | None,
        generation: int = 1,
        electorate: Electorate = ANYBODY,
    ) -> View:
        """Return the cluster snapshot at a given time (None: ignore time). It is cached until something changes."""
        if unix_now is not None and not self._from <= unix_now < self._until:
            self._from = -EVER
            self._until = EVER
            self._changed.update(self._entries)
        stale = self._read_again(me, unix_now, generation, electorate)
        view = self._view
        are_same = alive is self._alive or alive == self._alive
        mandate = electorate.mandate
        continued = None if mandate else self._continued(electorate.cluster_id)
        if (
            view is None
            or stale
            or not are_same
            or (view.me, view.generation, view.mandate) != (me, self._generation, mandate)
            or (view.continued, view.ahead) != (continued, self._ahead)
        ):
            self._alive = alive
            view = self._assemble(me, alive | {me}, stale, continued)
            if mandate is not None:
                view = replace(view, mandate=mandate, overrides=mandate.roles, setters={}, asked=0)
                view = replace(view, leave_requests=mandate.leave_requests, replacements=mandate.replacements)
            self._view = view
        return view

    def _read_again(self, me: PeerId, unix_now: float | None, least: int, electorate: Electorate) -> set[str]:
        """Parse the changed ledger entries, and return the buckets whose parsed data has changed."""
        changed = self._changed
        self._changed = set()
        first = {place for place in changed if place[0] in _OF_ALL_GENERATIONS}
        stale = {bucket for bucket, key in first if self._read(bucket, key, unix_now)}
        before = self._electorate
        self._electorate = electorate
        if before is None or before.mandate is not electorate.mandate or before != electorate:
            stale.update(_OF_ALL_GENERATIONS)
        if buckets.GENERATIONS in stale:
            self._count_votes(electorate.history)
        if buckets.CONTINUATIONS in stale:
            continuations = (decision for _, decision in self._rows[buckets.CONTINUATIONS].values())
            self._continuations = sorted(continuations, key=_continuation_rank, reverse=True)
        if buckets.DECISIONS in stale:
            self._position = self._find_position(me, electorate)
        is_plain = not (self._asked or self._continuations or electorate.mandate)
        generation = max(1, least) if is_plain else self._latest(least, electorate)
        self._ahead = 0 if electorate.mandate else self._reached_by_others(generation, electorate.quorum)
        if generation != self._generation:
            self._generation = generation
            changed.update(place for place in self._entries if place[0] in _OF_A_GENERATION)
            stale.add(buckets.DECISIONS)
        if buckets.DECISIONS in stale:
            self._claims = self._current_claims(electorate)
        stale.update(bucket for bucket, key in changed - first if self._read(bucket, key, unix_now))
        return stale

    def _count_votes(self, history: frozenset[str]) -> None:
        """Separate the votes for generations that replace this node's cluster from those that replace only others.

        The votes for one number count together, because new nodes and some stored votes do not say what it replaces.
        """
        votes = dict(self._rows[buckets.GENERATIONS].values())
        replaced: dict[int, set[str]] = {}
        for number, clusters in votes.values():
            if clusters is not None:
                replaced.setdefault(number, set()).update(clusters)
        foreign = {number for number, clusters in replaced.items() if history and history.isdisjoint(clusters)}
        self._asked = {peer: number for peer, (number, _) in votes.items() if number not in foreign}
        self._asked_elsewhere = sorted((number for number, _ in votes.values() if number in foreign), reverse=True)

    def _reached_by_others(self, generation: int, quorum: int) -> int:
        """Return the latest generation after this one that another cluster has reached without an order, or 0."""
        reached = (*(each.generation for each in self._continuations), *self._asked_elsewhere[quorum - 1 :])
        return max((number for number in reached if 0 < number - generation <= GENERATION_REACH), default=0)

    def _find_position(self, me: PeerId, electorate: Electorate) -> Position | None:
        mandate = electorate.mandate
        if mandate is None or not mandate.histories.orders:
            return None
        claimed = {decision.cluster_id for peer, (decision, *_) in self._last_claims(mandate).items() if peer != me}
        return mandate.histories.position(electorate.cluster, claimed, is_running=electorate.is_running)

    def _last_claims(self, mandate: OrderedState) -> dict[PeerId, Claim]:
        """Return the latest claim of each machine that was not removed, among the signed generations."""
        rows = sorted(self._rows[buckets.DECISIONS].values(), key=lambda row: row[0][0])
        last = {peer: claim for (generation, peer), claim in rows if generation <= mandate.histories.last_generation}
        removed = {*mandate.revoked, *(peer for peer, role in mandate.roles.items() if role is Role.NONE)}
        return {peer: claim for peer, claim in last.items() if peer not in removed}

    def _current_claims(self, electorate: Electorate) -> dict[PeerId, Claim]:
        """Return the claims of this generation. With signed generations, also those of the nodes of other histories."""
        rows = self._rows[buckets.DECISIONS].values()
        claims = {peer: claim for (generation, peer), claim in rows if generation == self._generation}
        mandate = electorate.mandate
        ours = (self._position.cluster or electorate.cluster) if self._position else None
        if mandate is None or ours is None or self._generation > mandate.histories.last_generation:
            return claims
        for peer, (decision, age, verdicts, never_ready) in self._last_claims(mandate).items():
            if decision.generation != self._generation and decision.cluster_id != ours.cluster_id:
                latest = mandate.histories.follow(decision)
                if latest.cluster_id != ours.cluster_id:
                    claims[peer] = (latest, age, verdicts, never_ready)
        return claims

    def _latest(self, least: int, electorate: Electorate) -> int:
        """Return the cluster's generation number (at least `least`). It grows if the cluster is replaced or changed."""
        if signed := self._position or electorate.mandate:
            return max(1, least, signed.cluster.generation if signed.cluster else 1)
        asked = {peer: number for peer, number in self._asked.items() if number <= least + GENERATION_REACH}
        # A master can advance only one generation: the next has other masters, and its nodes would not follow.
        following = max(1, least) + 1
        by_masters = (min(number, following) for peer, number in asked.items() if peer in electorate.masters)
        by_many = sorted(asked.values(), reverse=True)[electorate.quorum - 1 :]
        followed = self._continuations
        if electorate.is_running and all(number <= least for number in asked.values()):
            # No election has replaced our cluster, so any other one is a rival; see `continuation.catch_up`.
            followed = [each for each in followed if each.cluster_id == electorate.cluster_id]
        continued = (each.generation for each in followed if each.generation <= least + GENERATION_REACH)
        return max([1, least, *by_masters, *by_many[:1], *continued])

    def _continued(self, cluster_id: str) -> Decision | None:
        """Return the latest change in this generation: of the given cluster if it has one, or else of any other."""
        current = (each for each in self._continuations if each.generation == self._generation)
        return min(current, key=lambda each: each.cluster_id != cluster_id, default=None)

    def _read(self, bucket: str, key: str, unix_now: float | None) -> bool:
        """Parse one ledger entry; return True if the parsed data differs from the cached data."""
        rows = self._rows[bucket]
        entry = self._entries.get((bucket, key))
        before = rows.get(key)
        row = None
        if entry is not None and self._is_visible(entry, unix_now):
            try:
                row = READERS[bucket](entry, f"{self._network_id}/{self._generation}")
            except MALFORMED:
                row = None
        if row is not None:
            rows[key] = row
        elif before is not None:
            del rows[key]
        return row != before

    def _is_visible(self, entry: Entry, unix_now: float | None) -> bool:
        """Return True if a ledger entry is visible now. Also limit how long the cached cluster snapshot is valid."""
        if unix_now is None or entry.is_deleted:
            return not entry.is_deleted
        for turn in (shown_from(entry), shown_until(entry)):
            if turn <= unix_now:
                self._from = max(self._from, turn)
            else:
                self._until = min(self._until, turn)
        return is_visible(entry, unix_now)

    def _assemble(self, me: PeerId, alive: frozenset[PeerId], stale: Iterable[str], continued: Decision | None) -> View:
        # New tables for changed buckets: an older view keeps its own.
        for bucket in stale:
            self._tables[bucket] = dict(self._rows[bucket].values())
        tables: Mapping[str, Mapping[Any, Any]] = self._tables
        assigned = tables[buckets.ASSIGNMENTS]
        servers = tables[buckets.CLUSTERS]
        claims = self._claims
        requests = tables[buckets.ROLES]
        return View(
            me=me,
            generation=self._generation,
            asked=min((n for n in self._asked.values() if 0 < n - self._generation <= GENERATION_REACH), default=0),
            supported=self._asked.get(me, 0),
            nodes=tables[buckets.PEERS],
            alive=alive,
            prepares=tables[buckets.PREPARES],
            registers=tables[buckets.REGISTERS],
            proposals=tables[buckets.PROPOSALS],
            servers=tuple(servers[place] for place in sorted(servers)),
            position=self._position,
            claims={peer: decision for peer, (decision, *_) in claims.items()},
            ages={peer: age for peer, (_, age, *_) in claims.items() if age},
            verdicts={peer: verdicts for peer, (_, _, verdicts, _) in claims.items() if verdicts},
            never_ready=frozenset(peer for peer, (*_, never_ready) in claims.items() if never_ready),
            assignments={place: ha for place, (ha, _, _) in assigned.items()},
            epochs={place: epoch for place, (_, epoch, _) in assigned.items()},
            expelled={place: expelled for place, (_, _, expelled) in assigned.items() if expelled},
            overrides={peer: role for peer, (role, *_) in requests.items()},
            setters={peer: setter for peer, (_, setter, *_) in requests.items()},
            leave_requests={peer: "" for peer, (_, _, leaves, _) in requests.items() if leaves},
            replacements={peer: each for peer, (*_, each) in requests.items() if each},
            reports=tables[buckets.REPORTS],
            departures=tables[buckets.DEPARTURES],
            farewells=tables[buckets.FAREWELLS],
            continued=continued,
            ahead=self._ahead,
            database_users=frozenset(tables[buckets.MASTER_REPORTS]),
        )


def _continuation_rank(decision: Decision) -> tuple[int, int, bytes]:
    """Return the sort key for competing cluster changes, such as two restores, so that all nodes pick the same one."""
    return decision.generation, decision.round, pack(decision.encode())


_OF_A_GENERATION = (buckets.PREPARES, buckets.REGISTERS, buckets.PROPOSALS, buckets.ASSIGNMENTS)

_OF_ALL_GENERATIONS = (buckets.GENERATIONS, buckets.CONTINUATIONS, buckets.DECISIONS)
"""The buckets that are read first, because they decide which generation a node is in."""
