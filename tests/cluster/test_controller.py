"""The controller as a function: a state in, actions out."""

from dataclasses import replace
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import SecretStr
from kairos_core.cluster.actions import Actions, Spec
from kairos_core.cluster.controller import TURN, reconcile
from kairos_core.cluster.durable_state import ClusterTokens, DurableState
from kairos_core.cluster.election.paxos import Ballots, Decision
from kairos_core.cluster.election.rounds import Moment, Rules
from kairos_core.cluster.joining.join_token_versions import JoinToken
from kairos_core.cluster.local_state import LocalState
from kairos_core.cluster.view import ApiServer, NodeEntry, Report, View
from kairos_core.cluster.view_builder import read_view
from kairos_core.ledger.entry import Entry, pack
from kairos_core.model import Attachment, EngineState, EngineStatus, PeerId, Role

A, B, C, D = (PeerId(bytes([n]) * 32) for n in range(1, 5))
MOMENT = Moment(100.0, lambda: 0.5)
LAN = Attachment("eth0", "192.168.1.7")


def view(me: PeerId, **changes: object) -> View:
    nodes = {peer: NodeEntry(peer, f"n{i}", incarnation="1") for i, peer in enumerate((A, B, C))}
    return replace(View(me=me, nodes=nodes, alive=frozenset((A, B, C))), **changes)


def local(decision: Decision | None = None, **changes: object) -> LocalState:
    durable = DurableState("1", Ballots(decided=decision))
    return replace(LocalState(durable, attachment=LAN), **changes)


def serving(decision: Decision, **changes: object) -> LocalState:
    """A master whose control plane is up."""
    state = local(decision, engine=EngineStatus(EngineState.READY))
    durable = replace(state.durable, runs=decision.cluster_id, serves=True, intent=decision.cluster_id)
    return replace(state, durable=replace(durable, **changes))


def spec(**changes: object) -> Spec:
    made = Spec("n0", Rules("kairos", "1"), cluster_token=lambda cluster: SecretStr("token of " + cluster))
    return replace(made, **changes)


DECISION = Decision("kairos-1", A, "1")


def test_the_first_master_records_on_disk_that_it_will_create_the_cluster() -> None:
    actions = reconcile(view(A), spec(), local(DECISION), MOMENT)
    assert actions.role is Role.MASTER
    assert actions.local.durable.intent == "kairos-1"
    assert actions.plan.join is None
    assert actions.plan.cluster_token.get_secret_value() == "token of kairos-1"


def test_reconciling_the_same_state_twice_changes_nothing() -> None:
    numbers = count()
    drawing = spec(make_token=lambda: SecretStr(f"random {next(numbers)}"))
    for each in (spec(), drawing):
        first = reconcile(view(A), each, local(DECISION), MOMENT)
        assert reconcile(view(A), each, first.local, MOMENT) == first


def test_join_tokens_are_generated_only_for_a_new_cluster() -> None:
    drawing = spec(make_token=iter([SecretStr("random"), SecretStr("for workers")]).__next__)
    actions = reconcile(view(A), drawing, local(DECISION), MOMENT)
    assert actions.local.durable.tokens == ClusterTokens("kairos-1", SecretStr("random"), SecretStr("for workers"))
    assert (actions.plan.cluster_token, actions.plan.worker_token) == (SecretStr("random"), SecretStr("for workers"))
    begun = reconcile(view(A), drawing, serving(DECISION), MOMENT)
    assert (begun.plan.cluster_token, begun.plan.worker_token) == (SecretStr("token of kairos-1"), None)


def test_an_additional_master_starts_with_the_shared_worker_token() -> None:
    tokens = {"join_token": JoinToken(SecretStr("masters")), "worker_token": SecretStr("workers")}
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    decision = Decision("kairos-1", A, "1", (B,), 1)
    assert reconcile(view(B, servers=servers), spec(), local(decision, **tokens), MOMENT).plan.worker_token
    assert reconcile(view(C, servers=servers), spec(), local(decision, **tokens), MOMENT).plan.worker_token is None


def test_a_worker_joins_without_the_masters_token() -> None:
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    plan = reconcile(view(B, servers=servers), spec(), local(DECISION, worker_token=SecretStr("workers")), MOMENT).plan
    assert plan.join.token.get_secret_value() == "workers"


def test_a_worker_reports_that_it_waits_for_the_master_and_then_for_the_join_token() -> None:
    alone = reconcile(view(B), spec(), local(DECISION), MOMENT)
    assert (alone.phase, alone.plan) == ("waiting", None)
    assert "first master, n0, is up" in alone.message
    expired = replace(view(B), nodes={peer: each for peer, each in view(B).nodes.items() if peer != A})
    assert reconcile(expired, spec(), local(DECISION), MOMENT).message == "waiting until the first master is up"
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    without = reconcile(view(B, servers=servers), spec(), local(DECISION), MOMENT)
    assert "join token" in without.message
    with_token = local(DECISION, join_token=JoinToken(SecretStr("K10")))
    actions = reconcile(view(B, servers=servers), spec(), with_token, MOMENT)
    assert actions.plan.join.server == "https://10.1.0.5:6443"
    assert actions.plan.role is Role.WORKER


def test_a_machine_prepares_kubernetes_only_while_the_first_master_creates_a_new_cluster() -> None:
    waiting = reconcile(view(B), spec(), local(DECISION), MOMENT)
    assert (waiting.plan, waiting.expected.role) == (None, Role.WORKER)
    running = view(B, servers=(ApiServer(A, "kairos-1", "10.1.0.5"),))
    for state in (running, view(B, alive=frozenset((B, C)))):
        assert reconcile(state, spec(), local(DECISION), MOMENT).expected is None


def test_workers_and_masters_join_with_different_tokens() -> None:
    tokens = {"join_token": JoinToken(SecretStr("masters")), "worker_token": SecretStr("workers")}
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    for decision, expected in ((DECISION, "workers"), (Decision("kairos-1", A, "1", (B,), 1), "masters")):
        plan = reconcile(view(B, servers=servers), spec(), local(decision, **tokens), MOMENT).plan
        assert plan is not None
        assert plan.join is not None
        assert plan.join.token.get_secret_value() == expected


def test_a_master_shares_the_worker_join_token_only_while_it_has_one() -> None:
    token = SecretStr("workers")
    apart = replace(serving(DECISION), engine=EngineStatus(EngineState.READY, worker_token=token))
    for state, is_shared in (
        (apart, True),
        (replace(serving(DECISION), worker_token=token), True),
        (serving(DECISION), False),
    ):
        assert ("worker-token" in reconcile(view(A), spec(), state, MOMENT).share) is is_shared


def test_a_worker_keeps_using_the_api_server_that_it_joined_through() -> None:
    decision = Decision("kairos-1", A, "1", (C,), 1)
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"), ApiServer(C, "kairos-1", "10.1.0.6"))
    state = local(decision, join_token=JoinToken(SecretStr("K10")))
    first = reconcile(view(B, servers=servers), spec(), state, MOMENT)
    lost = view(B, servers=servers, alive=frozenset((B, C)))
    runs = replace(first.local, engine=EngineStatus(EngineState.READY))
    assert reconcile(lost, spec(), runs, MOMENT).plan == first.plan
    stopped = reconcile(lost, spec(), replace(runs, engine=EngineStatus(EngineState.STOPPED)), MOMENT)
    assert (stopped.phase, stopped.plan) == ("stopped", first.plan), "another plan would start it again"
    assert reconcile(lost, spec(), first.local, MOMENT).plan.join.server == "https://10.1.0.6:6443", "it never joined"
    assert reconcile(lost, spec(), state, MOMENT).plan.join.server == "https://10.1.0.6:6443"


@pytest.mark.parametrize(
    ("first", "second", "address"),
    [
        ("stopped", "ready", "10.1.0.6"),
        ("failed", "ready", "10.1.0.6"),
        ("starting", "ready", "10.1.0.5"),
        ("stopped", "starting", "10.1.0.5"),
    ],
)
def test_a_worker_joins_through_a_ready_master_if_the_first_one_is_down(first: str, second: str, address: str) -> None:
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"), ApiServer(C, "kairos-1", "10.1.0.6"))
    new = local(Decision("kairos-1", A, "1", (C,), 1), join_token=JoinToken(SecretStr("K10")))
    joining = reconcile(view(B, servers=servers), spec(), new, MOMENT)
    later = view(B, servers=servers, reports={A: Report(engine=first), C: Report(engine=second)})
    for state in (new, joining.local):
        assert reconcile(later, spec(), state, MOMENT).plan.join.server == f"https://{address}:6443"
    joined = replace(joining.local, engine=EngineStatus(EngineState.READY))
    assert reconcile(later, spec(), joined, MOMENT).plan == joining.plan


def joined_through(server: str, *servers: ApiServer) -> str:
    """Return the server that a worker uses now, after it first joined through `server`."""
    decision = Decision("kairos-1", A, "1", (C,), 1)
    state = local(decision, join_token=JoinToken(SecretStr("K10")))
    first = reconcile(view(B, servers=(ApiServer(A, "kairos-1", server),)), spec(), state, MOMENT)
    return reconcile(view(B, servers=servers), spec(), first.local, MOMENT).plan.join.server


def test_a_worker_uses_the_new_address_of_its_only_api_server() -> None:
    assert joined_through("10.1.0.5", ApiServer(A, "kairos-1", "10.1.0.9")) == "https://10.1.0.9:6443"


def test_a_worker_keeps_its_join_url_while_any_known_server_address_is_unchanged() -> None:
    decision = Decision("kairos-1", A, "1", (C,), 1)
    a, c = ApiServer(A, "kairos-1", "10.1.0.5"), ApiServer(C, "kairos-1", "10.1.0.6")
    state = local(decision, join_token=JoinToken(SecretStr("K10")))
    plans = []
    moved = replace(a, endpoint="10.1.0.9"), replace(c, endpoint="10.1.0.8")
    for servers in ((a, c), (moved[0], c), moved, (replace(a, endpoint="10.1.0.7"), replace(c, endpoint="10.1.0.4"))):
        actions = reconcile(view(B, servers=servers), spec(), state, MOMENT)
        state = replace(actions.local, engine=EngineStatus(EngineState.READY))
        plans.append(actions.plan.join.server)
    assert plans == ["https://10.1.0.5:6443"] * 3 + ["https://10.1.0.7:6443"]


def test_the_first_master_starts_with_the_rotated_join_token() -> None:
    for number, token in ((0, "token of kairos-1"), (1, "K10")):
        state = local(DECISION, join_token=JoinToken(SecretStr("K10"), number))
        plan = reconcile(view(A), spec(), state, MOMENT).plan
        assert (plan.join, plan.cluster_token.get_secret_value()) == (None, token)


def test_the_first_ha_master_is_configured_to_rejoin_through_another_live_master() -> None:
    decision = Decision("kairos-1", A, "1", (B, C), 1)
    b, c = ApiServer(B, "kairos-1", "10.1.0.5"), ApiServer(C, "kairos-1", "10.1.0.6")
    alone = reconcile(view(A), spec(), local(decision), MOMENT)
    assert (alone.plan.role, alone.plan.rejoin) == (Role.CLUSTER_INIT, None)
    state, plans = alone.local, []
    for seen in (view(A, servers=(c,)), view(A, servers=(b, c)), view(A, servers=(b, c), alive=frozenset((A, B)))):
        actions = reconcile(seen, spec(), state, MOMENT)
        state = actions.local
        plans.append(actions.plan)
    servers = ["https://10.1.0.6:6443"] * 2 + ["https://10.1.0.5:6443"]
    assert [plan.rejoin for plan in plans] == servers, "it keeps the first choice while that is alive"
    assert {replace(plan, rejoin=None) for plan in plans} == {alone.plan}, "and it joins nobody while it runs"
    cut_off = reconcile(view(A, servers=(b, c), alive=frozenset((A,))), spec(), state, MOMENT)
    assert cut_off.plan.rejoin == servers[-1], "the others may give it up meanwhile"


def test_a_single_master_is_not_configured_to_rejoin_through_another_server() -> None:
    servers = (ApiServer(C, "kairos-1", "10.6.6.6"),)
    assert reconcile(view(A, servers=servers), spec(), local(DECISION), MOMENT).plan.rejoin is None


def test_an_api_server_published_by_a_non_master_is_ignored() -> None:
    servers = (ApiServer(C, "kairos-1", "10.6.6.6"),)
    state = local(DECISION, join_token=JoinToken(SecretStr("K10")))
    assert reconcile(view(B, servers=servers), spec(), state, MOMENT).plan is None


def test_a_first_master_with_a_wiped_disk_does_not_create_the_cluster_again() -> None:
    wiped = view(A, nodes={**view(A).nodes, A: NodeEntry(A, "n0", incarnation="2")})
    actions = reconcile(wiped, spec(), local(DECISION), MOMENT)
    assert actions.plan is None
    assert "will not initialise a second one" in actions.message


def test_a_second_forced_master_without_ha_does_not_create_a_second_cluster() -> None:
    forced = view(B, nodes={**view(B).nodes, B: NodeEntry(B, "n1", wish=Role.MASTER)})
    actions = reconcile(forced, spec(wish=Role.MASTER), local(DECISION), MOMENT)
    assert actions.plan is None
    assert "created with p2p.auto.ha" in actions.message


def test_a_new_node_becomes_a_master_if_an_ha_cluster_lacks_one() -> None:
    decision = Decision("kairos-1", A, "1", (B,), 2)
    reports = {C: Report(role="worker")}
    nodes = {**view(A).nodes, D: NodeEntry(D, "n3")}
    state = view(A, nodes=nodes, alive=frozenset((A, B, C, D)), reports=reports)
    first = reconcile(state, spec(), local(decision), MOMENT)
    assert first.role is Role.CLUSTER_INIT
    assigned = next(p.value["ha"] for p in first.publish if p.bucket == "assignments")
    assert assigned == [B.public_key, D.public_key], "C runs as a worker already and stays one"
    waiting = reconcile(replace(state, me=D), spec(), local(decision), MOMENT)
    assert (waiting.role, waiting.phase) == (None, "waiting")
    told = replace(state, me=D, assignments={("kairos-1", A): (B, D)}, epochs={("kairos-1", A): 1})
    assert reconcile(told, spec(), local(decision), MOMENT).role is Role.HA


def test_additional_masters_join_one_at_a_time_with_a_timeout() -> None:
    decision = Decision("kairos-1", A, "1", (B, C), 2)
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    state = local(decision, join_token=JoinToken(SecretStr("K10")))

    def look(me: PeerId, local: LocalState = state, now: float = 100.0, **engines: str) -> Actions:
        reports = {peer: Report(engine=engines.get(name, "")) for peer, name in ((A, "a"), (B, "b"), (C, "c"))}
        return reconcile(view(me, servers=servers, reports=reports), spec(), local, Moment(now, lambda: 0.5))

    assert look(B).plan is not None
    waits = look(C, b="starting")
    assert (waits.plan, waits.phase, waits.message) == (None, "waiting", "waiting for n1: masters join one at a time")
    assert waits.local.durable.served == ""
    assert waits.wake_at == 100.0 + TURN
    for engine in ("ready", "failed"):
        assert look(C, b=engine).plan is not None
    later = look(C, waits.local, now=waits.wake_at, b="starting")
    assert later.plan is not None
    # A master that already runs does not wait for the others.
    assert look(C, replace(serving(decision, intent=None), join_token=state.join_token), b="starting").plan is not None


def test_the_kubeconfig_is_shared_only_with_masters_and_kairos_bridge() -> None:
    nodes = {**view(A).nodes, D: NodeEntry(D, "laptop", kind="operator")}
    ready = serving(DECISION)
    actions = reconcile(view(A, nodes=nodes), spec(), ready, MOMENT)
    assert actions.share == {"join-token": (B, C), "kubeconfig": (A, D)}
    assert any(
        p.bucket == "clusters" and p.value == {"endpoint": "192.168.1.7", "generation": 1} for p in actions.publish
    )


def test_the_kubeconfig_is_shared_once_the_api_server_answers_although_the_node_is_not_ready() -> None:
    answering = EngineStatus(EngineState.STARTING, join_token=SecretStr("K10"), nodes=("n0",))
    actions = reconcile(view(A), spec(), replace(serving(DECISION), engine=answering), MOMENT)
    assert actions.share["kubeconfig"] == (A,)


def test_only_workers_may_join_before_the_first_master_is_ready() -> None:
    token = SecretStr("K10")
    starting = replace(serving(DECISION), engine=EngineStatus(EngineState.STARTING, join_token=token))
    early = reconcile(view(A), spec(), starting, MOMENT)
    assert early.share == {"join-token": (B, C)}
    assert any(p.bucket == "clusters" and p.value for p in early.publish)
    decision = Decision("kairos-1", A, "1", (B,), 1)
    state = view(B, servers=(ApiServer(A, "kairos-1", "10.1.0.5"),), reports={A: Report(engine="starting")})
    joining = local(decision, join_token=JoinToken(token))
    assert "waiting for n0" in reconcile(state, spec(), joining, MOMENT).message
    assert reconcile(replace(state, me=C), spec(), joining, MOMENT).plan.role is Role.WORKER
    further = replace(serving(decision, intent=None), engine=starting.engine)
    assert reconcile(state, spec(), further, MOMENT).share == {}, "its token may be that of another cluster"


def test_a_custom_api_server_port_is_published_and_used_to_join() -> None:
    ready = replace(serving(DECISION), engine=EngineStatus(EngineState.READY, port=7443))
    [offer] = [p for p in reconcile(view(A), spec(), ready, MOMENT).publish if p.bucket == "clusters"]
    assert offer.value == {"endpoint": "192.168.1.7", "generation": 1, "port": 7443}
    servers = (ApiServer(A, "kairos-1", "fd00::7", 7443),)
    joining = local(DECISION, join_token=JoinToken(SecretStr("K10")))
    plan = reconcile(view(B, servers=servers), spec(), joining, MOMENT).plan
    assert plan is not None
    assert plan.join is not None
    assert plan.join.server == "https://[fd00::7]:7443"


def test_a_promoted_worker_does_not_publish_an_api_server_before_it_restarts() -> None:
    decision = Decision("kairos-1", A, "1", (B,), 1)
    servers = (ApiServer(A, "kairos-1", "10.1.0.5"),)
    state = serving(decision, serves=False, intent=None)
    state = replace(state, join_token=JoinToken(SecretStr("K10")))
    actions = reconcile(view(B, servers=servers), spec(), state, MOMENT)
    assert (actions.role, actions.phase) == (Role.HA, "starting")
    assert not any(p.bucket == "clusters" for p in actions.publish)
    assert actions.local.durable.serves


def test_a_master_from_an_earlier_cluster_generation_keeps_its_data_and_waits() -> None:
    state = view(A, generation=2)
    moved = reconcile(state, spec(), serving(DECISION), MOMENT)
    assert (moved.role, moved.decision, moved.plan) == (None, None, None)
    assert moved.local.durable.generation == 2
    assert moved.local.durable.past == ("kairos-1",)
    assert moved.local.durable.served == "kairos-1"
    durable = replace(moved.local.durable, ballots=Ballots(decided=Decision("kairos-2", B, "1", generation=2)))
    held = reconcile(state, spec(), replace(moved.local, durable=durable), MOMENT)
    assert (held.phase, held.plan) == ("waiting", None)
    assert "kairos cluster adopt kairos-2" in held.message
    assert held.is_held
    with_ha = replace(durable, ballots=Ballots(decided=Decision("kairos-2", B, "1", generation=2, masters=2)))
    held = reconcile(state, spec(), replace(moved.local, durable=with_ha), MOMENT)
    assert "kairos cluster adopt kairos-2" in held.message, "also before the HA masters are assigned"


def test_an_elected_first_master_joins_an_existing_cluster_instead_of_creating_one() -> None:
    other = Decision("kairos-2", B, "1")
    actions = reconcile(view(A, claims={B: other}), spec(), local(DECISION), MOMENT)
    assert actions.decision == other
    assert (actions.role, actions.local.durable.intent) == (Role.WORKER, None)


def test_the_role_assignment_version_increases_only_when_the_masters_change() -> None:
    decision = Decision("kairos-1", A, "1", (B,), 2)
    nodes = {**view(A).nodes, D: NodeEntry(D, "n3")}
    here = frozenset((A, B, C, D))
    first = reconcile(
        view(A, nodes=nodes, alive=here, reports={C: Report(role="worker")}), spec(), local(decision), MOMENT
    )
    [value] = [p.value for p in first.publish if p.bucket == "assignments"]
    assert (value["generation"], value["epoch"]) == (1, 1)
    told = view(A, nodes=nodes, alive=here, assignments={("kairos-1", A): (B, D)}, epochs={("kairos-1", A): 1})
    again = reconcile(told, spec(), local(decision), MOMENT)
    assert [p.value["epoch"] for p in again.publish if p.bucket == "assignments"] == [1]


def test_kairos_bridge_and_a_node_with_role_none_run_no_kubernetes() -> None:
    for changes in ({"kind": "operator", "rules": Rules("kairos", votes=False)}, {"wish": Role.NONE}):
        nodes = {**view(B).nodes, B: NodeEntry(B, "n1", wish=Role.NONE)}
        actions = reconcile(view(B, nodes=nodes), spec(**changes), local(DECISION), MOMENT)
        assert actions.plan is None
        assert actions.phase == "ready"


def test_without_automatic_roles_the_configured_role_is_used() -> None:
    actions = reconcile(view(B), spec(automatic=False, wish=Role.MASTER), local(), MOMENT)
    assert (actions.role, actions.plan.join, actions.plan.cluster_token) == (Role.MASTER, None, None)


def test_two_machines_with_the_same_host_name_get_different_node_names() -> None:
    same_name = {peer: NodeEntry(peer, "edge", incarnation="1") for peer in (A, B)}
    names = {
        reconcile(view(me, nodes=same_name), spec(name="edge", automatic=False, wish=Role.MASTER), local(), MOMENT)
        .plan.node_name
        for me in (A, B)
    }  # fmt: skip
    assert len(names) == 2


BUCKETS = st.sampled_from(
    [
        "peers",
        "reports",
        "prepares",
        "registers",
        "proposals",
        "clusters",
        "assignments",
        "roles",
        "generations",
        "decisions",
    ]
)
JSON = st.recursive(
    st.none() | st.integers(-(1 << 63), (1 << 64) - 1) | st.text(max_size=5) | st.binary(max_size=40),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=9), inner, max_size=3),
    max_leaves=8,
)


@given(st.lists(st.tuples(BUCKETS, st.text(min_size=1, max_size=20), JSON), max_size=10))
def test_malformed_ledger_entries_do_not_crash_the_controller(rows: list[tuple[str, str, object]]) -> None:
    entries = [Entry(bucket, key, pack(value), A, 1) for bucket, key, value in rows]
    seen = read_view(entries, B, frozenset((A,)), "kairos")
    reconcile(seen, spec(), local(), MOMENT)


@pytest.mark.parametrize(
    ("state", "words"),
    [(EngineState.ABSENT, "is starting"), (EngineState.READY, "is ready"), (EngineState.FAILED, "has failed")],
)
def test_an_engine_without_a_message_is_described_by_its_state(state: EngineState, words: str) -> None:
    actions = reconcile(view(A), spec(), replace(serving(DECISION), engine=EngineStatus(state)), MOMENT)
    assert actions.message == f"Kubernetes {words}"
