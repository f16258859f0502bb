"""How a node leaves the cluster: its request, the master's removal, and when Kubernetes stops."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.controller import reconcile
from kairos_core.cluster.durable_state import DurableState, Leaving
from kairos_core.cluster.election.paxos import Ballots, Decision
from kairos_core.cluster.election.rounds import Moment, Rules
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.masters.roles import Assignment, assigned, ha_masters
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import ApiServer, Departure, NodeEntry, RemovalStatus, Report, View
from kairos_core.model import Attachment, EngineState, EngineStatus, PeerId, Role

A, B, C, D, E = (PeerId(bytes([n]) * 32) for n in range(1, 6))
NAMES = dict(zip((A, B, C, D, E), "abcde", strict=True))
MOMENT = Moment(100.0, lambda: 0.5)
ID = "kairos-1"
HA = Decision(ID, A, "1", (B, C), 2)
ONE = Decision(ID, A, "1")
OUT = {(ID, B, A): RemovalStatus(is_done=True, stopped=True)}
"""The final removal status, from one master about another."""


def view(me: PeerId, **changes: object) -> View:
    """Five nodes, A to C masters that are ready, D and E workers."""
    nodes = {peer: NodeEntry(peer, name, incarnation="1", node=name) for peer, name in NAMES.items()}
    roles = {A: "master/clusterinit", B: "master/ha", C: "master/ha", D: "worker", E: "worker"}
    reports = {peer: Report(role=role, engine="ready") for peer, role in roles.items()}
    servers = tuple(ApiServer(peer, ID, f"10.1.0.{number}") for number, peer in enumerate((A, B, C)))
    return replace(View(me, nodes=nodes, alive=frozenset(NAMES), reports=reports, servers=servers), **changes)


def running(me: PeerId, decision: Decision = HA, leaving: Leaving = Leaving.NO, **changes: object) -> LocalState:
    """The local state of a node whose Kubernetes is ready."""
    serves = me in (decision.init, *decision.ha)
    intent = ID if me == decision.init else None
    durable = DurableState("1", Ballots(decided=decision), intent, NAMES[me], runs=ID, serves=serves, leaving=leaving)
    ready = EngineStatus(EngineState.READY)
    return replace(LocalState(durable, attachment=Attachment("eth0", "10.0.0.1"), engine=ready), **changes)


def actions_for(view: View, local: LocalState, now: float = 100.0, **spec: object) -> Actions:
    made = Spec(NAMES[view.me], Rules("kairos", "1"), **spec)
    return reconcile(view, made, local, Moment(now, lambda: 0.5))


def published(actions: Actions, bucket: str) -> dict[str, object]:
    return {p.key: p.value for p in actions.publish if p.bucket == bucket}


def test_a_leaving_master_withdraws_its_api_server_and_waits_for_removal() -> None:
    actions = actions_for(view(C), running(C, leaving=Leaving.ORDERLY))
    assert (actions.role, actions.phase, actions.plan, actions.dismiss) == (Role.NONE, "leaving", None, False)
    assert published(actions, "departures") == {f"{ID}/{C}": {"node": "c"}}
    assert published(actions, "clusters") == {f"{ID}/{C}": None}
    assert "a master is removing this node" in actions.message


def test_the_progress_of_a_leaving_node_does_not_go_back_after_kubernetes_is_removed() -> None:
    actions = actions_for(view(C), running(C, leaving=Leaving.ORDERLY, is_dismissed=True))
    assert actions.message == "leaving: waiting for a master's confirmation"


def test_exactly_one_ready_master_removes_the_leaving_nodes() -> None:
    departures = {(ID, A): Departure("a"), (ID, D): Departure("d")}
    wanted = (NodeRemoval(ID, A, "a"), NodeRemoval(ID, D, "d"))
    assert actions_for(view(B, departures=departures), running(B)).expel == wanted
    assert actions_for(view(C, departures=departures), running(C)).expel == ()
    starting = running(B, engine=EngineStatus(EngineState.STARTING))
    assert actions_for(view(B, departures=departures), starting).expel == ()
    reports = {**view(B).reports, B: Report(role="master/ha", engine="starting")}
    assert actions_for(view(C, departures=departures, reports=reports), running(C)).expel == wanted
    assert actions_for(view(D, departures={(ID, E): Departure("e")}), running(D)).expel == (), (
        "a worker removes no node"
    )


def test_a_leaving_master_removes_no_nodes() -> None:
    departures = {(ID, A): Departure("a"), (ID, B): Departure("b")}
    assert actions_for(view(B, departures=departures), running(B, leaving=Leaving.ORDERLY)).expel == ()
    assert [each.peer for each in actions_for(view(C, departures=departures), running(C)).expel] == [A, B]


def test_a_node_cannot_get_another_node_removed_by_claiming_its_name() -> None:
    state = view(B, departures={(ID, E): Departure("d")})
    assert actions_for(state, running(B)).expel == ()
    same_name = {**state.nodes, E: replace(state.nodes[E], node="d")}
    assert actions_for(replace(state, nodes=same_name), running(B)).expel == (), "two of one name"
    upper_case = replace(
        view(B, departures={(ID, E): Departure("D")}), nodes={**state.nodes, E: replace(state.nodes[E], node="D")}
    )
    assert actions_for(upper_case, running(B)).expel == (), "Kubernetes reads names in lower case"
    assert actions_for(view(B, departures={(ID, E): Departure("x")}), running(B)).expel == ()
    assert actions_for(view(B, departures={(ID, E): Departure("")}), running(B)).expel == ()


def test_kubernetes_is_uninstalled_only_after_a_master_reports_the_removal_as_done() -> None:
    leaving = running(D, leaving=Leaving.ORDERLY)
    done, failed = RemovalStatus(is_done=True), RemovalStatus(is_done=False, message="the drain is blocked")
    for farewells, dismissed in (
        ({}, False),
        ({(ID, D, B): failed}, False),
        ({(ID, D, E): done}, False),  # not from a master
        ({("kairos-2", D, B): done}, False),
        ({(ID, E, B): done}, False),
        ({(ID, D, B): done}, True),
    ):
        actions = actions_for(view(D, departures={(ID, D): Departure("d")}, farewells=farewells), leaving)
        assert actions.dismiss is dismissed, farewells
        assert ("drain is blocked" in actions.message) == (failed in farewells.values())


def test_a_master_repeats_a_node_removal_after_that_node_has_stopped_kubernetes() -> None:
    removed_once = {(ID, B, A): RemovalStatus(is_done=True)}
    ended = running(B, leaving=Leaving.ORDERLY, is_dismissed=True)
    asking = actions_for(view(B, departures={(ID, B): Departure("b")}, farewells=removed_once), ended)
    assert (asking.phase, asking.dismiss, asking.local.durable.runs) == ("leaving", False, ID)
    assert published(asking, "departures") == {f"{ID}/{B}": {"node": "b", "stopped": True}}
    state = view(A, departures={(ID, B): Departure("b", stopped=True)}, farewells=removed_once)
    assert actions_for(state, running(A)).expel == (NodeRemoval(ID, B, "b", stopped=True),)
    told = replace(state, farewells=removed_once | OUT)
    assert actions_for(told, running(A)).expel == ()
    assert actions_for(replace(told, me=B), ended).phase == "left"


def test_a_leaving_node_is_not_promoted_to_master() -> None:
    state = view(B, departures={(ID, B): Departure("b", stopped=True)}, farewells=OUT)
    last = actions_for(state, running(B, leaving=Leaving.ORDERLY, is_dismissed=True))
    assert last.phase == "left"
    assert published(last, "departures") == {}, "its request stands until its other entries are gone"
    withdrawn = {**state.reports, B: Report(role="none", phase="leaving")}  # the report outlasts the request
    small = {peer: state.nodes[peer] for peer in (A, B, C)}
    assigned_before = {"assignments": {(ID, A): (C,)}, "epochs": {(ID, A): 1}, "expelled": {(ID, A): (B,)}}
    without = replace(state, me=A, nodes=small, departures={}, farewells={}, reports=withdrawn, **assigned_before)
    assert published(actions_for(without, running(A)), "assignments")[f"{ID}/{A}"]["ha"] == [C.public_key]


def test_a_removed_node_forgets_the_cluster_once_kubernetes_is_uninstalled() -> None:
    out = view(B, departures={(ID, B): Departure("b", stopped=True)}, farewells=OUT)
    removed = actions_for(out, running(B, leaving=Leaving.ORDERLY, is_dismissed=True))
    assert removed.phase == "left"
    durable = removed.local.durable
    assert (durable.runs, durable.serves, durable.intent) == (None, False, None)
    assert actions_for(out, removed.local).phase == "left"


def test_a_forced_leave_does_not_wait_for_a_master() -> None:
    actions = actions_for(view(A, alive=frozenset((A,))), running(A, ONE, Leaving.AT_ONCE))
    assert (actions.dismiss, actions.phase) == (True, "leaving")


def test_the_only_master_cannot_leave_because_no_other_master_can_remove_it() -> None:
    actions = actions_for(view(A, departures={(ID, A): Departure("a")}), running(A, ONE, Leaving.ORDERLY))
    assert not actions.dismiss
    assert "no other master is ready" in actions.message


def test_a_node_that_never_ran_kubernetes_leaves_immediately() -> None:
    durable = DurableState("1", Ballots(decided=HA), leaving=Leaving.ORDERLY)
    assert actions_for(view(D), LocalState(durable)).phase == "left"
    assert actions_for(view(D), LocalState(DurableState("1", leaving=Leaving.ORDERLY))).phase == "left"


@pytest.mark.parametrize("has_engine", [True, False])
def test_without_automatic_roles_a_leaving_node_uninstalls_kubernetes_and_leaves(has_engine: bool) -> None:
    local = LocalState(DurableState("1", leaving=Leaving.ORDERLY), attachment=Attachment("eth0", "10.0.0.1"))
    first = actions_for(view(D), local, automatic=False, wish=Role.WORKER, has_engine=has_engine)
    assert (first.dismiss, first.phase) == ((True, "leaving") if has_engine else (False, "left"))
    after = actions_for(view(D), replace(local, is_dismissed=True), automatic=False, wish=Role.WORKER)
    assert (after.dismiss, after.phase) == (False, "left")


def test_a_node_with_role_none_leaves_kubernetes_but_stays_in_the_network() -> None:
    none = {"overrides": {D: Role.NONE}}
    asking = actions_for(view(D, **none), running(D))
    assert (asking.phase, asking.dismiss) == ("leaving", False)
    assert published(asking, "departures") == {f"{ID}/{D}": {"node": "d"}}
    out = view(D, departures={(ID, D): Departure("d")}, farewells={(ID, D, B): RemovalStatus(is_done=True)}, **none)
    assert actions_for(out, running(D)).dismiss
    out = replace(out, farewells={(ID, D, B): RemovalStatus(is_done=True, stopped=True)})
    after = actions_for(out, running(D, is_dismissed=True))
    assert (after.phase, after.role, after.local.durable.runs) == ("ready", Role.NONE, None)


def test_a_removed_first_master_never_initialises_its_cluster_again() -> None:
    farewells = {(ID, A, B): RemovalStatus(is_done=True, stopped=True)}
    out = view(A, departures={(ID, A): Departure("a", stopped=True)}, farewells=farewells, overrides={A: Role.NONE})
    gone = actions_for(out, running(A, is_dismissed=True))
    incarnation = gone.local.durable.incarnation
    assert incarnation != "1"
    back = view(A, nodes={**view(A).nodes, A: NodeEntry(A, "a", incarnation=incarnation)})
    again = actions_for(back, replace(gone.local, is_dismissed=False))
    assert (again.role, again.plan, again.phase) == (None, None, "waiting")
    assert "kairos leave, then kairos join" in again.message


def test_the_data_of_an_abandoned_cluster_is_removed_only_when_its_machine_leaves() -> None:
    later = Decision("kairos-2", B, "1", generation=2)
    view_of_later = view(A, generation=2, overrides={A: Role.NONE})
    old = running(A)
    old = replace(old, durable=replace(old.durable, generation=2, ballots=Ballots(decided=later), intent=None))
    held = actions_for(view_of_later, old)
    assert not held.dismiss
    assert "kairos leave" in held.message
    leaving = replace(old, durable=replace(old.durable, leaving=Leaving.ORDERLY))
    assert actions_for(view_of_later, leaving).dismiss


def test_the_removal_status_of_a_node_that_has_left_is_deleted() -> None:
    done = RemovalStatus(is_done=True)
    farewells = {(ID, D, A): done, (ID, E, A): done, (ID, E, B): done}
    actions = actions_for(view(A, departures={(ID, D): Departure("d")}, farewells=farewells), running(A))
    assert published(actions, "farewells") == {f"{ID}/{E}/{A}": None}
    assert actions.expel == ()


def test_a_leaving_master_is_replaced_by_another_node() -> None:
    state = view(A, departures={(ID, C): Departure("c")})
    assert C not in state.candidates()
    actions = actions_for(state, running(A))
    [(key, value)] = published(actions, "assignments").items()
    assert key == f"{ID}/{A}"
    assert value == {"ha": [B.public_key, _worker(value)], "generation": 1, "epoch": 1}


def _worker(value: object) -> bytes:
    """Return the second assigned master, which must be a promoted worker."""
    assert isinstance(value, dict)
    [second] = {D.public_key, E.public_key} & set(value["ha"])
    return second


# -- masters that the cluster needs


def with_control_planes(state: View) -> View:
    nodes = {peer: replace(node, serves=ID if peer in (A, B, C) else "") for peer, node in state.nodes.items()}
    return replace(state, nodes=nodes)


@pytest.mark.parametrize("role", [Role.NONE, Role.WORKER])
def test_a_master_begins_to_leave_only_when_etcd_can_do_without_it(role: Role) -> None:
    healthy = with_control_planes(view(B, overrides={B: role}))
    assert published(actions_for(healthy, running(B)), "departures") == {f"{ID}/{B}": {"node": "b"}}
    degraded = replace(healthy, alive=healthy.alive - {C})
    staying = actions_for(degraded, running(B, join_token=SimpleNamespace(text="token")))
    assert (staying.role, staying.phase, published(staying, "departures")) == (Role.HA, "ready", {})
    assert "no quorum" in staying.message
    assert published(actions_for(replace(degraded, me=A), running(A)), "assignments") == {}, "it stays in the list"


@pytest.mark.parametrize("overrides", [{A: Role.NONE}, {}])
def test_the_only_master_withdraws_a_request_to_leave_that_it_has_published(overrides) -> None:
    actions = actions_for(view(A, departures={(ID, A): Departure("a")}, overrides=overrides), running(A, ONE))
    assert (actions.role, actions.phase) == (Role.MASTER, "ready")
    assert published(actions, "departures") == {f"{ID}/{A}": None}
    assert published(actions, "clusters")[f"{ID}/{A}"]


def test_exactly_one_master_stays_if_all_have_asked_to_leave() -> None:
    departures = {(ID, peer): Departure(NAMES[peer]) for peer in (A, B, C)}
    actions = [actions_for(view(me, departures=departures), running(me, leaving=Leaving.ORDERLY)) for me in (A, B, C)]
    assert [each.role for each in actions] == [Role.NONE, Role.HA, Role.NONE]
    assert [each.peer for each in actions[1].expel] == [A, C]


def test_the_role_none_of_a_worker_can_be_taken_back_until_a_master_is_ready_to_remove_it() -> None:
    alone = view(D, alive=frozenset({D}))
    waiting = actions_for(replace(alone, overrides={D: Role.NONE}), running(D))
    assert (waiting.phase, published(waiting, "departures")) == ("leaving", {})
    assert actions_for(alone, waiting.local).role is Role.WORKER
    assert actions_for(replace(alone, departures={(ID, D): Departure("d")}), waiting.local).phase == "leaving"


def test_a_restored_master_keeps_running_although_its_role_is_set_to_worker() -> None:
    assert actions_for(with_control_planes(view(A, overrides={A: Role.WORKER})), running(A)).role is Role.CLUSTER_INIT


# -- assigning masters when the first one is gone


def test_a_first_master_that_leaves_is_replaced_immediately() -> None:
    left = view(B, departures={(ID, A): Departure("a")})
    [value] = published(actions_for(left, running(B)), "assignments").values()
    assert len(value["ha"]) == 3


def test_every_master_republishes_the_list_of_ha_masters() -> None:
    state = view(C, assignments={(ID, A): (B, C, D)}, epochs={(ID, A): 4})
    [value] = published(actions_for(state, running(C)), "assignments").values()
    assert value == {"ha": [B.public_key, C.public_key, D.public_key], "generation": 1, "epoch": 4}


def test_only_the_latest_role_assignment_by_a_master_counts() -> None:
    def of(assignments: dict[PeerId, tuple[tuple[PeerId, ...], int]]) -> tuple[PeerId, ...]:
        state = view(
            E,
            assignments={(ID, peer): ha for peer, (ha, _) in assignments.items()},
            epochs={(ID, peer): epoch for peer, (_, epoch) in assignments.items()},
        )
        return ha_masters(state, HA)

    assert of({}) == (B, C)
    assert of({A: ((B, D), 1)}) == (B, D)
    assert of({A: ((B, D), 1), B: ((B, E), 2)}) == (B, E)
    assert of({A: ((B, D), 3), B: ((B, E), 2)}) == (B, D)
    assert of({E: ((E,), 9)}) == (B, C), "no master"
    assert of({C: ((C, E), 1), E: ((E,), 9)}) == (E,), "made a master by one, it may assign"
    assert of({A: ((B, D), 1), C: ((C,), 7)}) == (B, D), "no master any more"
    assert of({B: ((B, D), 1), C: ((C, E), 1)}) == of({C: ((C, E), 1), B: ((B, D), 1)})


def test_a_returning_first_master_continues_from_the_latest_role_assignment() -> None:
    state = view(A, assignments={(ID, B): (B, C, D)}, epochs={(ID, B): 1})
    assert assigned(state, HA) == Assignment((B, C, D), 1)
    [value] = published(actions_for(state, running(A)), "assignments").values()
    assert (len(value["ha"]), value["epoch"]) == (3, 1), "no master is demoted"


def test_the_last_additional_master_keeps_running_after_all_other_masters_have_left() -> None:
    left = {"epochs": {(ID, B): 2}, "assignments": {(ID, B): (B,)}, "expelled": {(ID, B): (A, C)}}
    alone = view(B, servers=(ApiServer(B, ID, "10.1.0.1"),), alive=frozenset({B}), **left)
    actions = actions_for(alone, running(B, join_token=SimpleNamespace(text="token")))
    assert (actions.phase, actions.role) == ("ready", Role.HA)
