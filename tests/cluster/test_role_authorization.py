"""Role authorization after the election: a worker can neither promote a node nor abandon the cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.election.rounds import SETTLE
from kairos_core.cluster.masters.role_authorization import authorized_view, generation_to_support, is_served, may_set
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.model import PeerId, Role

FIRST, SECOND, WORKER, OTHER, BRIDGE, GONE = (PeerId(bytes([n]) * 32) for n in range(1, 7))
DECISION = Decision("kairos-1", FIRST, "1", (SECOND,), 1)
MASTERS = {FIRST, SECOND}
NODES = {peer: NodeEntry(peer) for peer in (FIRST, SECOND, WORKER, OTHER)}
NODES[BRIDGE] = NodeEntry(BRIDGE, kind="operator")
VIEW = View(FIRST, nodes=NODES, alive=frozenset(NODES))


@pytest.mark.parametrize("setter", [FIRST, SECOND, BRIDGE, GONE])
def test_masters_bridges_and_former_members_may_set_any_role(setter: PeerId) -> None:
    assert may_set(VIEW, MASTERS, setter, WORKER, Role.HA)
    assert may_set(VIEW, MASTERS, setter, SECOND, Role.NONE)


def test_a_worker_can_change_the_roles_of_workers_only() -> None:
    assert may_set(VIEW, MASTERS, WORKER, OTHER, Role.NONE)
    assert not may_set(VIEW, MASTERS, WORKER, WORKER, Role.HA)
    assert not may_set(VIEW, MASTERS, WORKER, SECOND, Role.WORKER)


def test_an_unauthorized_role_change_leaves_the_configured_role_in_effect() -> None:
    nodes = {**NODES, OTHER: NodeEntry(OTHER, wish=Role.WORKER)}
    view = replace(VIEW, nodes=nodes, overrides={OTHER: Role.HA}, setters={OTHER: WORKER})
    assert view.wish_of(OTHER) is Role.HA
    assert authorized_view(view, None) is view, "before the decision every requested role counts"
    assert authorized_view(view, DECISION).wish_of(OTHER) is Role.WORKER


def test_a_node_cannot_become_a_master_through_its_own_config_after_the_election() -> None:
    nodes = {**NODES, SECOND: NodeEntry(SECOND, wish=Role.HA), WORKER: NodeEntry(WORKER, wish=Role.HA)}
    view = authorized_view(replace(VIEW, nodes=nodes), DECISION)
    assert (view.wish_of(SECOND), view.wish_of(WORKER)) == (Role.HA, None)
    alone = replace(DECISION, ha=(), masters=None)
    assert authorized_view(replace(VIEW, nodes=nodes), alone).wish_of(WORKER) is Role.HA, "it waits, and says why"


def test_the_role_filter_changes_nothing_if_all_role_requests_are_authorized() -> None:
    assert authorized_view(VIEW, DECISION) is VIEW


def test_a_cluster_counts_as_available_while_one_master_is_alive_and_ready() -> None:
    ready = replace(VIEW, reports={SECOND: Report("master/ha", "ready"), WORKER: Report("worker", "ready")})
    assert is_served(ready, DECISION)
    assert is_served(ready, None)
    assert not is_served(replace(ready, alive=frozenset((FIRST, WORKER))), DECISION)
    assert not is_served(ready, replace(DECISION, ha=()))


@pytest.mark.parametrize(
    ("decision", "unserved", "number"),
    [(DECISION, None, 1), (DECISION, 299.0, 1), (DECISION, 300.0, 2), (None, SETTLE - 1, 1), (None, SETTLE, 2)],
)
def test_a_node_votes_for_a_new_cluster_generation_after_a_long_master_outage(
    decision: Decision | None, unserved: float | None, number: int
) -> None:
    assert generation_to_support(replace(VIEW, asked=2), decision, unserved, 300.0) == number


def test_a_node_never_withdraws_its_vote_for_a_new_cluster_generation() -> None:
    assert generation_to_support(replace(VIEW, asked=2, supported=2), DECISION, None, 300.0) == 2
