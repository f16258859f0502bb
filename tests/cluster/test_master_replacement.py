"""A permanently lost master is removed before it is replaced, and only while a majority is ready."""

from dataclasses import replace

import pytest

from kairos_core import SecretStr
from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.controller import reconcile
from kairos_core.cluster.durable_state import DurableState
from kairos_core.cluster.election.paxos import Ballots, Decision
from kairos_core.cluster.election.rounds import Moment, Rules
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.removal.node_removal import NodeRemoval
from kairos_core.cluster.view import ApiServer, Departure, NodeEntry, RemovalStatus, Report, View
from kairos_core.model import Attachment, EngineState, EngineStatus, PeerId, Role

A, B, C, D, E = PEERS = tuple(PeerId(bytes([n]) * 32) for n in range(1, 6))
ID = "kairos-1"
DECISION = Decision(ID, A, "1", (B, C), 2)
READY = EngineStatus(EngineState.READY)
REPLACE_AFTER = 300.0


def view(me: PeerId, *silent: PeerId, **changes: object) -> View:
    """Five nodes called a to e. A to C are masters and ready, D and E workers."""
    masters = (A, B, C)
    nodes = {
        peer: NodeEntry(peer, name, incarnation="1", node=name, serves=ID if peer in masters else "")
        for peer, name in zip(PEERS, "abcde", strict=True)
    }
    reports = {peer: Report(role="master/ha" if peer in masters else "worker", engine="ready") for peer in PEERS}
    servers = tuple(ApiServer(peer, ID, f"10.1.0.{number}") for number, peer in enumerate(masters, 1))
    made = View(me, nodes=nodes, alive=frozenset(PEERS) - set(silent), reports=reports, servers=servers)
    return replace(made, **changes)


def local(me: PeerId, **changes: object) -> LocalState:
    serves = me in (A, B, C)
    durable = DurableState("1", Ballots(decided=DECISION), ID if me == A else None, "abcde"[PEERS.index(me)], runs=ID)
    token = JoinToken(SecretStr("K10"))
    made = LocalState(replace(durable, serves=serves), attachment=Attachment("eth0", "10.0.0.1"), engine=READY)
    return replace(made, join_token=token, **changes)


def actions_for(state: View, local: LocalState, now: float = 0.0, **spec: object) -> Actions:
    return reconcile(state, Spec("n", Rules("kairos", "1"), **spec), local, Moment(now, lambda: 0.5))


def after_timeout(state: View, **spec: object) -> Actions:
    """Return a master's actions after it has seen this state for the whole replacement timeout."""
    first = actions_for(state, local(state.me), **spec)
    assert first.expel == ()
    return actions_for(state, first.local, REPLACE_AFTER, **spec)


def assigned(actions: Actions) -> dict[str, object]:
    return next((p.value for p in actions.publish if p.bucket == "assignments"), {})


@pytest.mark.parametrize(("lost", "name"), [(A, "a"), (C, "c")])
def test_a_lost_master_is_removed_before_a_worker_replaces_it(lost: PeerId, name: str) -> None:
    state = view(B if lost == A else A, lost)
    expels = after_timeout(state)
    assert expels.expel == (NodeRemoval(ID, lost, name),)
    assert assigned(expels) == {}, "no node is promoted before it could join"
    out = replace(state, farewells={(ID, lost, state.me): RemovalStatus(is_done=True, stopped=True)})
    value = assigned(actions_for(out, expels.local, REPLACE_AFTER + 1))
    assert value["expelled"] == [lost.public_key]
    masters = {state.me.public_key, *value["ha"]}
    assert len(masters) == 3
    assert lost.public_key not in masters
    assert masters & {D.public_key, E.public_key}


def test_the_time_in_which_a_master_was_frozen_does_not_count_against_another() -> None:
    state = view(A, C)
    before = actions_for(state, local(A))
    thaw = 10 * REPLACE_AFTER
    waiting = reconcile(state, Spec("n", Rules("kairos", "1")), before.local, Moment(thaw, float, awake_since=thaw))
    assert waiting.expel == ()
    assert actions_for(state, waiting.local, thaw + REPLACE_AFTER).expel == (NodeRemoval(ID, C, "c"),)


def test_a_master_in_maintenance_is_replaced_an_hour_later_than_other_masters() -> None:
    state = view(A, C)
    state = replace(state, nodes={**state.nodes, C: replace(state.nodes[C], maintenance="planned")})
    waiting = after_timeout(state)
    assert waiting.expel == ()
    assert waiting.wake_at <= REPLACE_AFTER + 3600
    assert actions_for(state, waiting.local, REPLACE_AFTER + 3599).expel == ()
    assert actions_for(state, waiting.local, REPLACE_AFTER + 3600).expel == (NodeRemoval(ID, C, "c"),)


def test_only_the_node_that_assigns_roles_removes_a_lost_master() -> None:
    assert after_timeout(view(C, A)).expel == (), "B comes before C"


def test_no_master_is_replaced_without_a_ready_majority() -> None:
    assert after_timeout(view(A, B, C)).expel == ()
    starting = view(A, C)
    starting = replace(starting, reports={**starting.reports, B: Report(role="master/ha", engine="starting")})
    assert after_timeout(starting).expel == ()
    assert after_timeout(view(A, B, C), datastore=SecretStr("postgres://")).expel, "no master holds the data"


def test_a_master_that_is_not_ready_removes_no_lost_master() -> None:
    state = view(A, C)
    first = actions_for(state, local(A))
    later = replace(first.local, engine=EngineStatus(EngineState.STARTING))
    assert actions_for(state, later, REPLACE_AFTER).expel == ()


def test_a_lost_master_is_not_removed_if_no_node_can_replace_it() -> None:
    assert after_timeout(view(A, C, D, E)).expel == ()


def test_a_lost_master_is_not_removed_if_another_machine_has_its_node_name() -> None:
    state = view(A, C)
    same_name = {**state.nodes, E: replace(state.nodes[E], node="c")}
    assert after_timeout(replace(state, nodes=same_name)).expel == ()


def test_a_first_master_that_lost_its_disk_is_replaced_immediately() -> None:
    state = view(B)
    wiped = replace(state, nodes={**state.nodes, A: NodeEntry(A, "a", incarnation="2")})
    assert actions_for(wiped, local(B)).expel == (NodeRemoval(ID, A, "a"),)


def replaced(me: PeerId, lost: PeerId, **changes: object) -> View:
    """Return what a node sees after D has taken the place of a master."""
    ha, author = ((B, C, D), B) if lost == A else ((B, D), A)
    place = (ID, author)
    return view(me, assignments={place: ha}, epochs={place: 1}, expelled={place: (lost,)}, **changes)


@pytest.mark.parametrize("lost", [A, C])
def test_a_replaced_master_that_returns_becomes_a_worker(lost: PeerId) -> None:
    state = replaced(lost, lost)
    back = actions_for(state, local(lost))
    assert (back.stop, back.phase, back.plan) == (True, "waiting", None)
    stopped = replace(back.local, is_stopped=True)
    asks = actions_for(state, stopped)
    [(key, value)] = [(p.key, p.value) for p in asks.publish if p.bucket == "departures"]
    name = "abcde"[PEERS.index(lost)]
    assert (key, value) == (f"{ID}/{lost}", {"node": name, "stopped": True, "stays": True})

    asked = {(ID, lost): Departure(name, stopped=True, stays=True)}
    master = actions_for(replaced(B, lost, departures=asked), local(B))
    assert master.expel == ((NodeRemoval(ID, lost, name, stopped=True),) if lost == A else ()), (
        "the first that is ready"
    )
    assert len(assigned(master)["ha"]) == (3 if lost == A else 2), "no master is demoted"

    once = {(ID, lost, B): RemovalStatus(is_done=True)}
    assert actions_for(replace(state, departures=asked, farewells=once), stopped).phase == "waiting"
    again = {(ID, lost, B): RemovalStatus(is_done=True, stopped=True)}
    worker = actions_for(replace(state, departures=asked, farewells=again), stopped)
    assert (worker.role, worker.local.durable.serves) == (Role.WORKER, False)
    assert worker.plan is not None
    assert worker.plan.join is not None
    assert [p.value for p in worker.publish if p.bucket == "departures"] == [None]


def test_a_master_that_returns_before_its_removal_keeps_its_role() -> None:
    expels = after_timeout(view(A, C))
    again = actions_for(view(A), expels.local, REPLACE_AFTER + 1)
    assert (again.expel, assigned(again)) == ((), {})
    assert actions_for(view(C), local(C)).role is Role.HA


def test_a_replaced_master_can_be_promoted_again_once_its_old_data_is_gone() -> None:
    state = replaced(A, C)
    out = {(ID, D, A): RemovalStatus(is_done=True, stopped=True)}
    nodes = {**state.nodes, C: replace(state.nodes[C], serves="")}
    reports = {**state.reports, C: Report(role="worker", engine="ready")}
    lost = replace(state, alive=frozenset((A, B, C)), farewells=out, nodes=nodes, reports=reports)
    value = assigned(actions_for(lost, local(A)))
    assert value["ha"] == [B.public_key, C.public_key]
    held = replace(lost, nodes=state.nodes)
    assert assigned(actions_for(held, local(A)))["ha"] == [B.public_key]


def test_the_list_of_removed_masters_survives_a_stored_copy_without_it() -> None:
    state = replaced(C, A)
    places = {(ID, B): (B, C, D), (ID, D): (B, C, D)}
    for by in places:
        both = replace(state, assignments=places, epochs=dict.fromkeys(places, 1), expelled={by: (A,)})
        assert assigned(actions_for(both, local(C)))["expelled"] == [A.public_key]


def test_a_master_that_leaves_is_recorded_as_removed() -> None:
    done = {(ID, C, A): RemovalStatus(is_done=True, stopped=True)}
    leaving = view(A, farewells=done, departures={(ID, C): Departure("c", stopped=True)})
    assert assigned(actions_for(leaving, local(A)))["expelled"] == [C.public_key]
    gone = replaced(A, C, farewells=done)
    assert [p.key for p in actions_for(gone, local(A)).publish if p.bucket == "farewells"] == [f"{ID}/{C}/{A}"]


@pytest.mark.parametrize("again", [A, C])
def test_a_replaced_master_is_promoted_again_if_no_other_node_is_eligible(again: PeerId) -> None:
    ha = (B, C, D) if again == A else (B, D)
    places = {(ID, peer): ha for peer in {A, *ha} - {again}}
    said = {"assignments": places, "epochs": dict.fromkeys(places, 1), "expelled": dict.fromkeys(places, (again,))}
    reports = {peer: Report(role="worker" if peer in (again, E) else "master/ha", engine="ready") for peer in PEERS}
    state = view(B if again == A else A, D, E, reports=reports, **said)
    worker = replace(state.nodes[again], serves="")
    state = replace(state, nodes={**state.nodes, again: worker})
    expels = after_timeout(state)
    assert expels.expel == (NodeRemoval(ID, D, "d"),)

    out = replace(state, farewells={(ID, D, state.me): RemovalStatus(is_done=True, stopped=True)})
    value = assigned(actions_for(out, expels.local, REPLACE_AFTER + 1))
    assert again.public_key in value["ha"]
    ha, expelled = (tuple(map(PeerId, value[name])) for name in ("ha", "expelled"))
    place = (ID, state.me)
    serving = {**state.nodes, again: replace(worker, serves=ID)}
    after = replace(
        out, me=again, nodes=serving, assignments={place: ha}, epochs={place: 2}, expelled={place: expelled}
    )
    back = actions_for(after, local(again))
    assert (back.role, back.stop) == (Role.HA, False), "it does not step down for what it was before"
    assert assigned(back)["ha"] == value["ha"]


def test_a_master_missing_from_the_list_of_masters_after_a_crash_is_added_again() -> None:
    """The first master crashed before its last assignment was saved, and restarted with a shorter list."""
    state = view(A, assignments={(ID, A): (B,)}, epochs={(ID, A): 1})
    state = replace(state, reports=state.reports | {C: Report(engine="ready")})
    assert assigned(actions_for(state, local(A)))["ha"] == [B.public_key, C.public_key]


@pytest.mark.parametrize(
    ("engine", "author", "is_expelled"),
    [("starting", B, True), ("failed", B, True), ("ready", B, False), ("stopped", B, False), ("starting", D, False)],
)
def test_a_master_that_returns_during_a_failed_removal_stays_only_if_it_becomes_ready(
    engine: str, author: PeerId, is_expelled: bool
) -> None:
    state = view(
        B, farewells={(ID, A, author): RemovalStatus(is_done=False, message="the node a is stuck in deletion")}
    )
    state = replace(state, reports={**state.reports, A: Report(role="master/clusterinit", engine=engine)})
    assert after_timeout(state).expel == ((NodeRemoval(ID, A, "a"),) if is_expelled else ())


def last_master(**changes: object) -> View:
    """Return what B sees while the first master, A, leaves. C has left already."""
    state = view(B, C, departures={(ID, A): Departure("a")}, epochs={(ID, B): 1}, assignments={(ID, B): (B,)})
    return replace(state, servers=tuple(each for each in state.servers if each.peer == B), **changes)


def test_a_removal_is_repeated_if_the_master_that_confirmed_it_has_left() -> None:
    done = RemovalStatus(is_done=True)
    assert actions_for(last_master(farewells={(ID, A, C): done}), local(B)).expel == (NodeRemoval(ID, A, "a"),)
    assert actions_for(last_master(farewells={(ID, A, B): done}), local(B)).expel == ()


def test_the_last_master_does_not_wait_for_a_first_master_that_leaves() -> None:
    assert actions_for(last_master(), local(B)).phase == "ready"


def test_a_node_follows_a_master_that_lacks_the_memory_reserve_but_no_other_member() -> None:
    published = actions_for(view(A), local(A, engine=replace(READY, lacks_reserve=True))).publish
    assert [each.value["lacks_reserve"] for each in published if each.bucket == "clusters"] == [True]
    for author, expected in ((B, True), (E, False)):
        servers = (*view(D).servers, ApiServer(author, ID, "10.1.0.9", lacks_reserve=True))
        assert actions_for(view(D, servers=servers), local(D)).plan.lacks_reserve is expected


def test_workers_get_the_pod_networks_that_a_master_publishes() -> None:
    ranges = ("10.42.0.0/16", "fd42::/56")
    published = actions_for(view(A), local(A, engine=replace(READY, pod_ranges=ranges))).publish
    assert [each.value["pods"] for each in published if each.bucket == "clusters"] == [list(ranges)]
    for author, expected in ((B, ranges), (E, ())):
        servers = (*view(D).servers, ApiServer(author, ID, "10.1.0.9", pod_ranges=ranges))
        assert actions_for(view(D, servers=servers), local(D)).plan.pod_ranges == expected
