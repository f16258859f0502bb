"""How a master that is lost for good is replaced: taken out of the cluster first, and never without a majority."""

from dataclasses import replace

import pytest

from kairos_core import SecretStr
from kairos_core.cluster.controller import Actions, DurableState, LocalState, Spec, reconcile
from kairos_core.cluster.election import Moment, Rules
from kairos_core.cluster.join_token_versions import JoinToken
from kairos_core.cluster.node_removal import NodeRemoval
from kairos_core.cluster.paxos import Ballots, Decision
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


def look(state: View, local: LocalState, now: float = 0.0, **spec: object) -> Actions:
    return reconcile(state, Spec("n", Rules("kairos", "1"), **spec), local, Moment(now, lambda: 0.5))


def after_patience(state: View, **spec: object) -> Actions:
    """Return what a master does that has seen this state for as long as it waits."""
    first = look(state, local(state.me), **spec)
    assert first.expel == ()
    return look(state, first.local, REPLACE_AFTER, **spec)


def assigned(actions: Actions) -> dict[str, object]:
    return next((p.value for p in actions.publish if p.bucket == "assignments"), {})


@pytest.mark.parametrize(("lost", "name"), [(A, "a"), (C, "c")])
def test_a_lost_master_is_taken_out_first_and_then_a_worker_takes_its_place(lost: PeerId, name: str) -> None:
    state = view(B if lost == A else A, lost)
    expels = after_patience(state)
    assert expels.expel == (NodeRemoval(ID, lost, name),)
    assert assigned(expels) == {}, "nobody is made a master who could not join"
    out = replace(state, farewells={(ID, lost, state.me): RemovalStatus(is_done=True, stopped=True)})
    value = assigned(look(out, expels.local, REPLACE_AFTER + 1))
    assert value["expelled"] == [lost.public_key]
    masters = {state.me.public_key, *value["ha"]}
    assert len(masters) == 3
    assert lost.public_key not in masters
    assert masters & {D.public_key, E.public_key}


def test_only_one_master_takes_out_and_assigns() -> None:
    assert after_patience(view(C, A)).expel == (), "B comes before C"


def test_without_a_majority_that_is_ready_nobody_is_replaced() -> None:
    assert after_patience(view(A, B, C)).expel == ()
    starting = view(A, C)
    starting = replace(starting, reports={**starting.reports, B: Report(role="master/ha", engine="starting")})
    assert after_patience(starting).expel == ()
    assert after_patience(view(A, B, C), datastore=SecretStr("postgres://")).expel, "no master holds the data"


def test_a_master_that_is_not_ready_itself_takes_out_nobody() -> None:
    state = view(A, C)
    first = look(state, local(A))
    later = replace(first.local, engine=EngineStatus(EngineState.STARTING))
    assert look(state, later, REPLACE_AFTER).expel == ()


def test_nobody_is_taken_out_where_no_other_node_is_free() -> None:
    assert after_patience(view(A, C, D, E)).expel == ()


def test_a_name_that_two_machines_have_is_taken_out_by_hand() -> None:
    state = view(A, C)
    twins = {**state.nodes, E: replace(state.nodes[E], node="c")}
    assert after_patience(replace(state, nodes=twins)).expel == ()


def test_a_first_master_without_its_disk_is_replaced_without_waiting() -> None:
    state = view(B)
    wiped = replace(state, nodes={**state.nodes, A: NodeEntry(A, "a", incarnation="2")})
    assert look(wiped, local(B)).expel == (NodeRemoval(ID, A, "a"),)


def replaced(me: PeerId, lost: PeerId, **changes: object) -> View:
    """Return what a node sees after D has taken the place of a master."""
    ha, author = ((B, C, D), B) if lost == A else ((B, D), A)
    place = (ID, author)
    return view(me, assignments={place: ha}, epochs={place: 1}, expelled={place: (lost,)}, **changes)


@pytest.mark.parametrize("lost", [A, C])
def test_a_replaced_master_that_returns_stops_its_server_asks_to_be_taken_out_and_is_a_worker(lost: PeerId) -> None:
    state = replaced(lost, lost)
    back = look(state, local(lost))
    assert (back.stop, back.phase, back.plan) == (True, "waiting", None)
    stopped = replace(back.local, is_stopped=True)
    asks = look(state, stopped)
    [(key, value)] = [(p.key, p.value) for p in asks.publish if p.bucket == "departures"]
    name = "abcde"[PEERS.index(lost)]
    assert (key, value) == (f"{ID}/{lost}", {"node": name, "stopped": True, "stays": True})

    asked = {(ID, lost): Departure(name, stopped=True, stays=True)}
    master = look(replaced(B, lost, departures=asked), local(B))
    assert master.expel == ((NodeRemoval(ID, lost, name, stopped=True),) if lost == A else ()), (
        "the first that is ready"
    )
    assert len(assigned(master)["ha"]) == (3 if lost == A else 2), "nobody is taken down again"

    once = {(ID, lost, B): RemovalStatus(is_done=True)}
    assert look(replace(state, departures=asked, farewells=once), stopped).phase == "waiting"
    again = {(ID, lost, B): RemovalStatus(is_done=True, stopped=True)}
    worker = look(replace(state, departures=asked, farewells=again), stopped)
    assert (worker.role, worker.local.durable.serves) == (Role.WORKER, False)
    assert worker.plan is not None
    assert worker.plan.join is not None
    assert [p.value for p in worker.publish if p.bucket == "departures"] == [None]


def test_a_master_that_returns_before_it_was_taken_out_is_what_it_was() -> None:
    expels = after_patience(view(A, C))
    again = look(view(A), expels.local, REPLACE_AFTER + 1)
    assert (again.expel, assigned(again)) == ((), {})
    assert look(view(C), local(C)).role is Role.HA


def test_a_replaced_master_may_be_one_again_once_its_old_data_is_out_of_the_way() -> None:
    state = replaced(A, C)
    out = {(ID, D, A): RemovalStatus(is_done=True, stopped=True)}
    nodes = {**state.nodes, C: replace(state.nodes[C], serves="")}
    reports = {**state.reports, C: Report(role="worker", engine="ready")}
    lost = replace(state, alive=frozenset((A, B, C)), farewells=out, nodes=nodes, reports=reports)
    value = assigned(look(lost, local(A)))
    assert value["ha"] == [B.public_key, C.public_key]
    held = replace(lost, nodes=state.nodes)
    assert assigned(look(held, local(A)))["ha"] == [B.public_key]


def test_masters_of_older_versions_repeat_an_assignment_without_saying_who_was_replaced() -> None:
    state = replaced(C, A)
    places = {(ID, B): (B, C, D), (ID, D): (B, C, D)}
    for by in places:
        both = replace(state, assignments=places, epochs=dict.fromkeys(places, 1), expelled={by: (A,)})
        assert assigned(look(both, local(C)))["expelled"] == [A.public_key]


def test_who_leaves_in_order_is_expelled_too_and_its_farewell_then_forgotten() -> None:
    done = {(ID, C, A): RemovalStatus(is_done=True, stopped=True)}
    leaving = view(A, farewells=done, departures={(ID, C): Departure("c", stopped=True)})
    assert assigned(look(leaving, local(A)))["expelled"] == [C.public_key]
    gone = replaced(A, C, farewells=done)
    assert [p.key for p in look(gone, local(A)).publish if p.bucket == "farewells"] == [f"{ID}/{C}/{A}"]


@pytest.mark.parametrize("again", [A, C])
def test_who_was_replaced_becomes_a_master_again_where_there_is_no_other(again: PeerId) -> None:
    ha = (B, C, D) if again == A else (B, D)
    places = {(ID, peer): ha for peer in {A, *ha} - {again}}
    said = {"assignments": places, "epochs": dict.fromkeys(places, 1), "expelled": dict.fromkeys(places, (again,))}
    reports = {peer: Report(role="worker" if peer in (again, E) else "master/ha", engine="ready") for peer in PEERS}
    state = view(B if again == A else A, D, E, reports=reports, **said)
    worker = replace(state.nodes[again], serves="")
    state = replace(state, nodes={**state.nodes, again: worker})
    expels = after_patience(state)
    assert expels.expel == (NodeRemoval(ID, D, "d"),)

    out = replace(state, farewells={(ID, D, state.me): RemovalStatus(is_done=True, stopped=True)})
    value = assigned(look(out, expels.local, REPLACE_AFTER + 1))
    assert again.public_key in value["ha"]
    ha, expelled = (tuple(map(PeerId, value[name])) for name in ("ha", "expelled"))
    place = (ID, state.me)
    serving = {**state.nodes, again: replace(worker, serves=ID)}
    after = replace(
        out, me=again, nodes=serving, assignments={place: ha}, epochs={place: 2}, expelled={place: expelled}
    )
    back = look(after, local(again))
    assert (back.role, back.stop) == (Role.HA, False), "it does not step down for what it was before"
    assert assigned(back)["ha"] == value["ha"]


def test_a_master_that_was_assigned_by_one_who_forgot_it_is_assigned_again() -> None:
    """The first master crashed before its last assignment was saved, and began anew with a shorter list."""
    state = view(A, assignments={(ID, A): (B,)}, epochs={(ID, A): 1})
    state = replace(state, reports=state.reports | {C: Report(engine="ready")})
    assert assigned(look(state, local(A)))["ha"] == [B.public_key, C.public_key]


@pytest.mark.parametrize(
    ("engine", "author", "is_expelled"),
    [("starting", B, True), ("failed", B, True), ("ready", B, False), ("stopped", B, False), ("starting", D, False)],
)
def test_a_master_that_returns_during_a_failed_expulsion_is_replaced_unless_it_gets_ready(
    engine: str, author: PeerId, is_expelled: bool
) -> None:
    state = view(
        B, farewells={(ID, A, author): RemovalStatus(is_done=False, message="the node a is deleted and stays")}
    )
    state = replace(state, reports={**state.reports, A: Report(role="master/clusterinit", engine=engine)})
    assert after_patience(state).expel == ((NodeRemoval(ID, A, "a"),) if is_expelled else ())
