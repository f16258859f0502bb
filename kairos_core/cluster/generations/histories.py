"""Tells which signed generations belong to a node's cluster, and which to another cluster of the network. No I/O.

Clusters that were created apart with one token count their generations separately, so a higher number says nothing.
A cluster's *history* is the generations that keep its ID, and the new clusters that the administrator has replaced it
with. A node follows only that history, until the administrator chooses another one.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kairos_core.cluster.election.paxos import Decision

MAX_CLUSTERS = 32
"""The most cluster IDs in one list of an order or a ledger entry."""


def decode_cluster_ids(content: Any) -> tuple[str, ...]:
    """Decode a list of cluster IDs. Raises ValueError."""
    if not isinstance(content, list) or not all(isinstance(each, str) for each in content[:MAX_CLUSTERS]):
        raise ValueError("expected a list of cluster IDs")
    return tuple(content[:MAX_CLUSTERS])


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedGeneration:
    """The order that names the cluster of one generation."""

    decision: Decision
    serial: int = 0
    replaces: tuple[str, ...] | None = None  # the clusters whose nodes move here; a stored order may not say
    fences: tuple[str, ...] = ()  # the clusters that keep running, but get no new nodes

    def encode(self) -> dict[str, Any]:
        """Return the order's body."""
        body = self.decision.encode()
        if self.replaces is not None:
            body["replaces"] = list(self.replaces)
        if self.fences:
            body["fences"] = list(self.fences)
        return body

    @classmethod
    def decode(cls, body: Mapping[str, Any], serial: int) -> SignedGeneration:
        """Decode an order's body. Raises ValueError, KeyError or TypeError."""
        replaces = decode_cluster_ids(body["replaces"]) if "replaces" in body else None
        fences = decode_cluster_ids(body.get("fences", []))
        return cls(decision=Decision.decode(body), serial=serial, replaces=replaces, fences=fences)


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """The result of the signed generations for one node."""

    cluster: Decision | None = None  # the latest order in its history
    chosen: Decision | None = None  # the cluster that the administrator keeps instead
    rivals: tuple[Decision, ...] = ()  # the latest order of each other history that is not fenced off


class Histories:
    """The signed generations of a network. It has one order for each number, so a history may have gaps."""

    def __init__(self, orders: Sequence[SignedGeneration] = ()) -> None:
        self.orders = {each.decision.generation: each for each in sorted(orders, key=lambda o: o.decision.generation)}
        self.last_generation = max(self.orders, default=0)
        self._latest = {each.decision.cluster_id: each.decision for each in self.orders.values()}

    def follow(self, decision: Decision, *, past_fences: bool = False) -> Decision:
        """Return the latest state of a cluster's history. `past_fences`: go on to the cluster that is kept instead."""
        for generation, order in self.orders.items():
            if generation < decision.generation:
                continue
            if self._succeeds(order, decision) or (past_fences and self._fences(order, decision)):
                decision = order.decision
        return decision

    def position(self, ours: Decision | None, claimed: Collection[str], *, is_running: bool) -> Position:
        """Return the position of a node in the cluster `ours`. `claimed` are the clusters that other nodes are in.

        A node that does not run its cluster has nothing to lose, and a member may have made that cluster up. So it
        stays only with a signed cluster that still has nodes. There must be at least one order.
        """
        if ours is None or not (is_running or (ours.cluster_id in self._latest and ours.cluster_id in claimed)):
            ours = self.orders[self.last_generation].decision
        ours = self.follow(ours)
        kept = self.follow(ours, past_fences=True)
        if not is_running:
            ours = kept
        ends = (each for each in self._latest.values() if self.follow(each, past_fences=True) == each)
        # New nodes take the highest generation, so such a cluster matters even if its machines are gone.
        present = (each for each in ends if each.generation >= kept.generation or each.cluster_id in claimed)
        order = self.orders.get(ours.generation)
        return Position(
            cluster=ours if order and order.decision == ours else None,
            chosen=kept if kept != ours else None,
            rivals=tuple(each for each in present if each.cluster_id != kept.cluster_id),
        )

    def _succeeds(self, order: SignedGeneration, decision: Decision) -> bool:
        """Return True if an order continues or replaces this cluster."""
        following = order.decision
        if following.cluster_id == decision.cluster_id:
            return True
        if following.continues or following.generation == decision.generation or decision.cluster_id in order.fences:
            return False
        if order.replaces is not None:
            return decision.cluster_id in order.replaces
        if following.generation != decision.generation + 1:
            return False
        # It has replaced a cluster of the generation before, but none that was signed only afterwards.
        before = self.orders.get(decision.generation)
        return before is None or (before.decision.cluster_id == decision.cluster_id and before.serial <= order.serial)

    def _fences(self, order: SignedGeneration, decision: Decision) -> bool:
        """Return True if an order chooses its cluster instead of this one."""
        # The confirmation of an election also holds against the clusters that the administrator did not know of.
        is_confirmation = order.decision.continues is None and order.replaces is None
        is_current = order.decision.generation == decision.generation == self.last_generation
        return decision.cluster_id in order.fences or (is_confirmation and is_current)
