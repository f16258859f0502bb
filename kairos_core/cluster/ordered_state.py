"""Reads cluster settings from the administrator's signed orders, and proposes a replacement cluster. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar

from kairos_core.cluster import roles
from kairos_core.cluster.paxos import Decision
from kairos_core.cluster.view import OrderedState, Replacement, View
from kairos_core.model import PeerId, Role
from kairos_core.trust.signed_orders import GENERATION, LEAD, OPERATOR, REVOKE, ROLE, OrderBook

_Value = TypeVar("_Value")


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
            self._state = OrderedState(
                roles=self._by_peer(ROLE, lambda body: Role(body["role"])),
                spares=frozenset(peer for peer, may in self._by_peer(LEAD, lambda body: body["may"]).items() if may),
                operators=frozenset(self._by_peer(OPERATOR, lambda body: body["until"])),
                revoked=self._by_peer(REVOKE, lambda body: str(body.get("node", ""))),
                cluster=self._latest_cluster(),
                leave_requests=self._by_peer(ROLE, _removed_node),
                replacements=self._replacements(),
            )
        return self._state

    def _by_peer(self, kind: str, read: Callable[[Mapping[str, Any]], _Value]) -> dict[PeerId, _Value]:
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

    def _latest_cluster(self) -> Decision | None:
        found = []
        for subject, order in self._book.of(GENERATION).items():
            if subject.partition("/")[0] == self._network_id:
                with suppress(ValueError, KeyError, TypeError):
                    found.append(Decision.decode(order.body))
        return max(found, key=lambda decision: decision.generation, default=None)


def _removed_node(body: Mapping[str, Any]) -> str:
    """Return the Kubernetes name in an order that removes a machine. Raises KeyError for any other role order."""
    if (body["role"], body["leave"]) != (Role.NONE, True):
        raise KeyError("leave")
    return str(body.get("node", ""))


def draft_generation(view: View, cluster_id: str, ha_masters: int | None) -> Decision | None:
    """Draft a new cluster for the administrator to sign. Return None if no node can be its first master.

    The order replaces an election, which fake voters could win. The masters are the live nodes named in signed orders,
    if there are any. A node's own request for a master role is ignored.
    """
    assert view.mandate is not None
    named = frozenset(filter(view.mandate.may_lead, view.candidates()))
    view = replace(
        view,
        alive=named or view.alive,
        nodes={
            p: replace(node, wish=None) if node.wish and node.wish.is_master else node for p, node in view.nodes.items()
        },
        overrides={peer: Role.MASTER if role.is_master else role for peer, role in view.overrides.items()},
        reports={},
    )
    generation = view.generation + 1
    first = next(iter(roles.initialisers(view, generation)), None)
    if first is None:
        return None
    ha = () if ha_masters is None else roles.first_ha(view, first, ha_masters, generation)
    return Decision(cluster_id, first, view.nodes[first].incarnation, ha, ha_masters, generation)
