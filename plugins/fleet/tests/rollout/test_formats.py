"""Published states and signed orders survive a round trip, and no damaged value raises an error."""

import json
import random
from dataclasses import replace

import pytest
from kairos_fleet.rollout import rules
from kairos_fleet.rollout.order import Order, key_of, read_orders
from kairos_fleet.rollout.state import (
    MAX_BATCH,
    MAX_KINDS,
    MAX_REASON,
    Phase,
    Progress,
    State,
    Step,
    Turn,
    decode,
    encode,
    shorten,
)
from kairos_fleet.rollout.summary import Status, summarize
from kairos_fleet.rollout.view import View

from kairos_core import PeerId
from kairos_core.ledger.entry import MAX_VALUE, pack

PEERS = tuple(PeerId(bytes([number]) * 32) for number in range(MAX_BATCH))
MASTER, WORKER = PEERS[:2]
ORDER = Order(kind="restart", id="0123456789ab", title="Restart", time=1, batches=(key_of(WORKER),), previous={})
FAILURE = Progress(ORDER.id, 1, Step.FAILED, "the disk is full")
TURN = Turn(Phase.DRAIN, ORDER.kind, ORDER.id, 1, (WORKER,), (WORKER,))
STATE = State(progress={"restart": FAILURE}, halts={"restart": FAILURE}, turn=TURN, ticket=2, highest=3, is_ready=True)
JUNK = (None, True, -1, 7, 1 << 63, 1.5, "", "\x1b[2J\n", "1" * 9000, b"1", [], [[]], [7], [b"1"], {}, {1: {}})


def damaged(value, dice):
    """Return a copy in which one part, at any depth, is missing or replaced."""
    if not (isinstance(value, dict | list) and value) or dice.random() < 0.1:
        return dice.choice(JUNK)
    copy, at = value.copy(), dice.choice(list(value) if isinstance(value, dict) else range(len(value)))
    if dice.random() < 0.1:
        del copy[at]
    else:
        copy[at] = damaged(value[at], dice)
    return copy


def view_of(order=ORDER, state=STATE):
    names = {MASTER: "boss", WORKER: "worker"}
    states = dict.fromkeys(names, state)
    return View(
        me=WORKER, orders={order.kind: order}, names=names, alive=frozenset(names), masters={MASTER}, states=states
    )


def test_rollout_states_and_requests_survive_a_json_round_trip():
    assert decode(json.loads(json.dumps(encode(STATE)))) == STATE
    assert read_orders(json.loads(json.dumps({"restart": ORDER.to_json()}))) == {"restart": ORDER}


def test_a_damaged_rollout_state_is_ignored_or_sanitized():
    states = [decode(damaged(encode(STATE), random.Random(seed))) for seed in range(1500)]
    assert None in states
    assert any(states)
    for state in filter(None, states):
        assert decode(encode(state)) == state
        summary = summarize(view_of(state=replace(state, turn=None)), ORDER)
        for text in (summary.message, *summary.machines[0].values()):
            assert text.isprintable()
            assert len(text) < 2 * MAX_REASON


def test_a_damaged_rollout_request_never_hides_another_request():
    other, kept = replace(ORDER, kind="agent"), 0
    for seed in range(1500):
        orders = read_orders({"restart": damaged(ORDER.to_json(), random.Random(seed)), "agent": other.to_json()})
        assert orders.pop("agent") == other
        for order in orders.values():
            kept += 1
            assert isinstance(summarize(view_of(order), order).title, str)
            assert decode(encode(State(progress={"restart": Progress(order.id, order.attempt, Step.DONE)})))
    assert 0 < kept < 1500


@pytest.mark.parametrize("letter", ["x", "\N{PENGUIN}", "\udc80"], ids=["ascii", "four bytes", "surrogate"])
def test_the_largest_rollout_state_fits_into_a_ledger_entry(letter):
    table = {f"kubernetes{at}": replace(FAILURE, reason=letter * MAX_REASON) for at in range(MAX_KINDS)}
    state = replace(
        STATE,
        progress=table,
        halts=table,
        cordon=table["kubernetes0"],
        turn=replace(TURN, machines=PEERS, drained=PEERS),
    )
    assert len(pack(encode(state))) <= MAX_VALUE


def test_the_summary_names_a_master_that_went_offline_while_leading_a_rollout_step():
    assert summarize(view_of(), ORDER).message == "draining worker"
    assert summarize(replace(view_of(), alive=frozenset({WORKER})), ORDER).status is Status.HALTED
    summary = summarize(replace(view_of(state=State(turn=TURN)), alive=frozenset({WORKER})), ORDER)
    assert (summary.status, summary.message) == (Status.RUNNING, "waiting for a master that is offline: boss")


@pytest.mark.parametrize("phase", [Phase.DRAIN, Phase.CHECK, Phase.APPLY])
def test_a_drained_machine_does_not_return_to_the_step_prepared_before_its_change(phase):
    prepared = Progress(ORDER.id, ORDER.attempt, Step.PREPARED)
    state = State(progress={"restart": prepared}, turn=replace(TURN, phase=phase))
    assert summarize(view_of(state=state), ORDER).machines[0]["step"] == "draining"


@pytest.mark.parametrize(("machine", "has_turn"), [(WORKER, True), (MASTER, False)], ids=["worker", "master"])
def test_only_a_worker_gets_a_turn_while_a_skipped_master_is_offline(machine, has_turn):
    absent, order = PEERS[2], replace(ORDER, batches=(key_of(machine),), skipped=key_of(PEERS[2]))
    state = State(progress={"restart": Progress(ORDER.id, 1, Step.PREPARED)}, ticket=1, highest=1, is_ready=True)
    view = replace(view_of(order, state), me=MASTER, masters=frozenset({MASTER, absent}), is_ready=True)
    assert (rules.decide(view, state).turn is not None) == has_turn


def test_a_long_reason_keeps_its_cause_and_its_advice():
    reason = shorten(f"p2p.new is an unknown key; p2p accepts {'key, ' * 200}vpn. Run: kairos apply --unset KEY")
    assert len(reason) == MAX_REASON
    assert reason.startswith("p2p.new is an unknown key")
    assert reason.endswith("Run: kairos apply --unset KEY")
    assert shorten(reason) == reason
