"""Reads cluster settings from the administrator's signed orders, and drafts the orders for generations. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_core.cluster.election.paxos import Continuation, Decision
from kairos_core.cluster.fitness import Fitness, Hardware
from kairos_core.cluster.generations import continuation
from kairos_core.cluster.generations.histories import MAX_CLUSTERS, Histories, SignedGeneration
from kairos_core.cluster.masters import roles
from kairos_core.cluster.view import NodeEntry, OrderedState, Replacement, View
from kairos_core.errors import ControlError
from kairos_core.model import PeerId, Role
from kairos_core.trust.signed_orders import GENERATION, LEAD, OPERATOR, REVOKE, ROLE, OrderBook


class OrderedStateReader:
    """Reads one cluster's settings from the signed orders, and caches the result until the orders change."""

    def __init__(self, book: OrderBook, network_id: str) -> None:
        self._book = book
        self._network_id = network_id
        self._version = -1
        self._state = OrderedState()

    def read(self) -> OrderedState:
        """Return the cluster settings made by signed orders, ignoring orders that this Kairos version cannot parse."""
        if self._version != self._book.version:
            self._version = self._book.version
            histories = self._histories()
            latest = histories.orders.get(histories.last_generation)
            self._state = OrderedState(
                roles=self._by_peer(ROLE, lambda body: Role(body["role"])),
                spares=frozenset(peer for peer, may in self._by_peer(LEAD, lambda body: body["may"]).items() if may),
                operators=frozenset(self._by_peer(OPERATOR, lambda body: body["until"])),
                revoked=self._by_peer(REVOKE, lambda body: str(body.get("node", ""))),
                cluster=latest.decision if latest else None,
                histories=histories,
                leave_requests=self._by_peer(ROLE, _removed_node),
                replacements=self._replacements(),
            )
        return self._state

    def _by_peer[Value](self, kind: str, read: Callable[[Mapping[str, Any]], Value]) -> dict[PeerId, Value]:
        found = {}
        for subject, order in self._book.of(kind).items():
            with suppress(ValueError, KeyError):
                found[PeerId.parse(subject)] = read(order.body)
        return found

    def _replacements(self) -> dict[PeerId, Replacement]:
        found = {}
        for peer, body in self._by_peer(ROLE, lambda body: body).items():
            with suppress(ValueError, KeyError):
                found[peer] = Replacement.decode(peer, body)
        return found

    def _histories(self) -> Histories:
        found = []
        for subject, order in self._book.of(GENERATION).items():
            if subject.partition("/")[0] == self._network_id:
                with suppress(ValueError, KeyError, TypeError):
                    found.append(SignedGeneration.decode(order.body, order.serial))
        return Histories(found)


def _removed_node(body: Mapping[str, Any]) -> str:
    """Return the Kubernetes name in an order that removes a machine. Raises KeyError for any other role order."""
    if (body["role"], body["leave"]) != (Role.NONE, True):
        raise KeyError("leave")
    return str(body.get("node", ""))


def draft_generation(view: View, cluster_id: str, ha_masters: int | None) -> Decision | None:
    """Draft a new cluster for the administrator to sign. Return None if no node can be its first master.

    The order replaces an election, which fake voters could win. The masters are the live nodes named in signed orders,
    if there are any. A node's own request for a master role is ignored, and so is its hardware.
    """
    assert view.mandate is not None
    generation = max(view.generation, view.mandate.histories.last_generation) + 1
    named = frozenset(filter(view.mandate.may_lead, view.candidates()))
    view = replace(
        view,
        alive=named or view.alive,
        nodes={peer: _without_advantages(node) for peer, node in view.nodes.items()},
        overrides={peer: Role.MASTER if role.is_master else role for peer, role in view.overrides.items()},
        reports={},
    )
    first = next(iter(roles.initialisers(view, generation)), None)
    if first is None:
        return None
    ha = () if ha_masters is None else roles.first_ha(view, first, ha_masters, generation)
    return Decision(cluster_id, first, view.nodes[first].incarnation, ha, ha_masters, generation)


def _without_advantages(node: NodeEntry) -> NodeEntry:
    """Return a node's description without the claims that could make it a master, which gets the cluster's keys."""
    wish = None if node.wish and node.wish.is_master else node.wish
    return replace(node, wish=wish, fitness=replace(node.fitness or Fitness(), hardware=Hardware()))


def replacing_order(view: View, ours: Decision | None, new: Decision) -> SignedGeneration:
    """Return the order that replaces the cluster `ours` with a new one, and fences off the other known clusters.

    A node that does not know its cluster replaces those that it sees.
    """
    known = _clusters_except(view, ours, new)
    if ours is None:
        return SignedGeneration(decision=new, replaces=known)
    others = tuple(each for each in known if each != ours.cluster_id)
    return SignedGeneration(decision=new, replaces=(ours.cluster_id,), fences=others)


def confirming_order(view: View, ours: Decision | None, claim: Decision, its_view: View) -> SignedGeneration:
    """Return the order that keeps the cluster of `claim`, whose nodes see `its_view`, and fences off the others.

    If another cluster has reached a later generation, the kept one continues in a still later one. No node ever goes
    back to an earlier generation.
    """
    assert view.mandate is not None
    histories = view.mandate.histories
    latest = histories.follow(claim)
    kept = latest if latest.generation > claim.generation else claim  # the named machine may have been off
    fences = _clusters_except(view, ours, kept)
    last = max(view.generation, histories.last_generation)
    if kept.generation < last:
        with suppress(ControlError):  # a cluster without a master must be chosen before it can be restored
            kept = continuation.draft(its_view, kept, continuation.Change(pause=kept.is_paused), kept.round)
        kept = replace(kept, generation=last + 1, continues=kept.continues or Continuation())
    held = histories.orders.get(kept.generation)
    if held is None or held.decision.cluster_id != kept.cluster_id:
        return SignedGeneration(decision=kept, fences=fences)
    return replace(held, decision=kept, fences=tuple(dict.fromkeys((*fences, *held.fences)))[:MAX_CLUSTERS])


def _clusters_except(view: View, ours: Decision | None, kept: Decision) -> tuple[str, ...]:
    """Return the IDs of the other known clusters. Those that a member could have made up come last."""
    known = (ours, view.chosen, *view.signed_rivals, *(claim for _, claim in sorted(view.claims.items())))
    ids = dict.fromkeys(each.cluster_id for each in known if each and each.cluster_id != kept.cluster_id)
    return tuple(ids)[:MAX_CLUSTERS]
