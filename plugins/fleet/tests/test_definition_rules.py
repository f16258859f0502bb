"""How the cluster's definition follows rollouts and masters, and what machines take from it."""

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_fleet.definition import rules
from kairos_fleet.definition.differences import Report, differences, findings
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.definition.record import MAX_BEHIND, MAX_NAME, MAX_SHARED, MAX_SHOWN, Definition, Outcome, Shared
from kairos_fleet.rollout.order import KEY_LENGTH, Mode, Order, key_of
from kairos_fleet.rollout.state import Progress, State, Step
from kairos_fleet.rollout.view import View, halt_reason

from kairos_core import Identity, Severity
from kairos_core.interfaces.cluster_settings import SettingScope
from kairos_sdk.blobs.store import Blob

MASTER, WORKER, OTHER = (Identity(bytes([each]) * 32).peer_id for each in range(3))
NAMES = {MASTER: "master", WORKER: "worker", OTHER: "other"}
OLD, NEW = ({"sha256": each * 64, "size": 1} for each in "ab")
FILES = {"amd64": {"k3s": Blob("c" * 64, 1)}}
START = Definition(cluster="c", number=1, uid="uid", targets={"settings": OLD}, shared={})
CIDR = {"--service-cidr": Shared(SettingScope.CREATION, "10.99.0.0/16")}


def release(version, files=FILES):
    return Target("k3s", version, files).to_json()


def order(kind="settings", target=NEW, previous=OLD, **changes):
    fields = {"id": "1", "title": "Change", "time": 5, "batches": (key_of(WORKER), key_of(MASTER)), "is_lasting": True}
    return Order(kind=kind, target=target, previous=previous, **fields | changes)


def view(of, steps=None, *, names=NAMES, alive=NAMES, masters=(MASTER,)):
    progress = {peer: {of.kind: Progress(of.id, 1, step, "broken")} for peer, step in (steps or {}).items()}
    states = {peer: State(progress=each) for peer, each in progress.items()}
    return View(
        me=MASTER, orders={of.kind: of}, names=names, alive=frozenset(alive), masters=frozenset(masters), states=states
    )


DONE = {MASTER: Step.DONE, WORKER: Step.DONE}


@pytest.mark.parametrize(
    ("mode", "steps", "alive", "settings"),
    [
        (Mode.RUNNING, DONE, NAMES, NEW),
        (Mode.RUNNING, {MASTER: Step.DONE}, [MASTER], NEW),
        (Mode.RUNNING, {WORKER: Step.DONE}, NAMES, OLD),
        (Mode.RUNNING, {WORKER: Step.FAILED}, NAMES, OLD),
        (Mode.ABORTED, {WORKER: Step.DONE}, NAMES, OLD),
        (Mode.PAUSED, {MASTER: Step.DONE}, [MASTER], OLD),
    ],
)
def test_only_a_complete_rollout_changes_the_applied_settings(mode, steps, alive, settings):
    assert rules.with_outcomes(START, view(order(mode=mode), steps, alive=alive)).settings == settings


def test_a_rollout_stays_halted_without_the_failed_machine_and_under_a_new_master():
    halted = rules.with_outcomes(START, view(order(), {WORKER: Step.FAILED}))
    later = view(order(), {MASTER: Step.DONE}, names={MASTER: "master", OTHER: "other"}, masters=[OTHER])
    assert halt_reason(rules.in_force(halted, later), order()) == "worker: broken"
    assert rules.with_outcomes(halted, later) == halted


def test_a_resumed_rollout_is_no_longer_halted_and_can_complete():
    halted, resumed = rules.with_outcomes(START, view(order(), {WORKER: Step.FAILED})), order(attempt=2)
    assert halt_reason(rules.in_force(halted, view(resumed)), resumed) == ""
    assert rules.with_outcomes(halted, view(resumed, DONE)).settings == NEW


def test_a_late_failure_does_not_take_back_a_complete_rollout():
    complete = rules.with_outcomes(START, view(order(), {MASTER: Step.DONE}, alive=[MASTER]))
    assert rules.with_outcomes(complete, view(order(), DONE | {WORKER: Step.FAILED})).settings == NEW


def test_a_master_with_an_outdated_order_does_not_take_back_a_newer_one():
    newer = replace(START, outcomes={"settings": Outcome(id="2", time=9, is_adopted=True)})
    assert rules.with_outcomes(newer, view(order(), DONE)) == newer


def test_an_order_for_machines_that_are_all_gone_has_no_effect_in_a_new_cluster():
    blank = view(order(), names={OTHER: "other"}, alive=[OTHER], masters=[OTHER])
    first = rules.with_outcomes(rules.first_definition(blank, "c"), blank)
    assert (first.settings, rules.in_force(first, blank).orders) == ({}, {})


@pytest.mark.parametrize(("steps", "settings"), [(DONE, NEW), ({WORKER: Step.FAILED}, OLD)])
def test_the_first_definition_of_a_cluster_comes_from_its_orders(steps, settings):
    seen = view(order(), steps)
    assert rules.with_outcomes(rules.first_definition(seen, "c"), seen).settings == settings


def test_an_upgrade_is_history_once_the_masters_run_another_version():
    upgraded = view(order("kubernetes", release("v1.34.3"), None), DONE)
    definition = rules.with_outcomes(START, upgraded)
    assert rules.in_force(definition, upgraded).orders["kubernetes"].has_completed
    definition = rules.with_masters(definition, [Report(engine="k3s", kubernetes="v1.34.5")])
    assert definition.kubernetes == Target("k3s", "v1.34.5")
    assert rules.in_force(definition, upgraded).orders == {}


def test_the_orders_of_a_restore_wait_for_that_restore():
    waiting = view(order(origin="first"))
    assert rules.in_force(START, waiting).orders == {}
    assert rules.with_restore(rules.with_outcomes(START, waiting), waiting.orders, "another") == START
    restored = rules.with_restore(START, waiting.orders, "first")
    assert restored.settings == NEW
    assert list(rules.in_force(restored, waiting).orders) == ["settings"]


def test_a_master_cannot_send_settings_or_programs_that_the_operator_has_not_signed():
    forged = {"settings": {"sha256": "f" * 64, "size": 1}, "kubernetes": release("v1.34.3")}
    assert rules.authorized(replace(START, targets=forged), {}).targets == {"kubernetes": release("v1.34.3", {})}
    signed = release("v1.34.3", {"amd64": {"k3s": Blob("d" * 64, 1)}})
    orders = {"settings": order(), "kubernetes": order("kubernetes", signed, None)}
    assert rules.authorized(replace(START, targets=forged), orders).targets == {"settings": OLD, "kubernetes": signed}


def test_the_applied_settings_return_when_a_master_receives_their_order():
    complete = rules.with_outcomes(START, view(order(), DONE))
    assert rules.authorized(rules.authorized(complete, {}), {"settings": order()}) == complete


def test_versions_and_shared_settings_change_only_when_all_masters_agree():
    old, new = (
        Report(engine="k3s", kubernetes="v1.34.9", shared={}),
        Report(engine="k3s", kubernetes="v1.34.10", shared=CIDR),
    )
    first = rules.with_masters(replace(START, shared=None), [old, new])
    assert (first.kubernetes.version, first.shared) == ("v1.34.9", {})
    assert rules.with_masters(first, [new, old]) == first
    assert rules.with_masters(first, [new, Report()]).shared == {}
    agreed = rules.with_masters(first, [new, new])
    assert (agreed.kubernetes.version, agreed.shared) == ("v1.34.10", CIDR)
    assert rules.with_masters(agreed, [old, new]) == agreed
    assert rules.with_masters(agreed, [old, old]) == first


@pytest.mark.parametrize(
    ("report", "problem", "remedy", "severity"),
    [
        (Report(kubernetes="v1.33.0"), "Kubernetes is v1.33.0, not v1.34.3", "kairos apply", Severity.WRONG),
        (Report(settings=OLD["sha256"], settings_problem="edited"), "edited", "kairos apply", Severity.WRONG),
        (Report(shared={}), "--service-cidr is not set, but 10.99.0.0/16 for", "kairos apply", Severity.WRONG),
        (Report(uid="empty"), "has the data of another cluster", "kairos backup list", Severity.WRONG),
        (Report(agent="0.1.0"), "Kairos is 0.1.0, not 0.2.0", "kairos upgrade agent", Severity.NOTE),
    ],
)
def test_the_status_names_a_machine_that_differs_and_the_repair(report, problem, remedy, severity):
    targets = {"settings": OLD, "kubernetes": release("v1.34.3")}
    definition, seen = replace(START, targets=targets, shared=CIDR, agent="0.2.0"), view(order("restart"))
    [finding] = findings(differences(definition, seen, {WORKER: report, OTHER: report, MASTER: Report()}), seen)
    assert finding.message.startswith("other, worker differ from the cluster's definition: ")
    assert (problem in finding.message, remedy in finding.remedy, finding.verdict) == (True, True, severity)


@pytest.mark.parametrize(
    ("changes", "step", "count"),
    [
        ({}, Step.DONE, 0),
        ({"mode": Mode.ABORTED}, Step.DONE, 1),
        ({"has_completed": True}, Step.PREPARED, 0),
        ({"has_completed": True}, Step.DONE, 1),
    ],
)
def test_a_difference_is_not_reported_while_a_rollout_is_changing_the_machine(changes, step, count):
    reports = {WORKER: Report(settings=OLD["sha256"], settings_problem="edited")}
    assert len(differences(START, view(order(**changes), {WORKER: step}), reports)) == count


@pytest.mark.parametrize(
    ("version", "remedies"), [("v1.35.0", ["kairos upgrade kubernetes v1.35.0"]), ("v1.35.0; reboot", [])]
)
def test_the_advice_for_a_master_that_is_ahead_finishes_the_upgrade(version, remedies):
    definition = replace(START, targets={"kubernetes": release("v1.34.3")})
    found = differences(definition, view(order("restart")), {MASTER: Report(kubernetes=version)})
    assert [each.remedy for each in found] == remedies


def test_the_largest_definition_and_report_fit_into_a_ledger_entry():
    shared = {str(at).ljust(MAX_NAME): Shared(SettingScope.PERMANENT, "x" * MAX_SHOWN) for at in range(MAX_SHARED)}
    outcome = Outcome(id="1" * 12, time=1 << 35, halt="x" * rules.MAX_HALT, behind=("x" * KEY_LENGTH,) * MAX_BEHIND)
    largest = replace(
        START, shared=shared, outcomes=dict.fromkeys(("settings", "kubernetes", "agent", "restart"), outcome)
    )
    entry = {"definition": largest.to_json(), "shared": largest.to_json()["shared"], "own": list(shared)}
    assert Definition.from_json(largest.to_json()) == largest
    assert len(json.dumps(entry, separators=(",", ":"))) < 15_000


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["settings", "kubernetes", "files", "id"]), inner)
    ),
    max_leaves=6,
)


@given(st.sampled_from(sorted(START.to_json())), JSON)
def test_a_damaged_definition_is_ignored_or_becomes_a_valid_one(name, value):
    parsed = Definition.from_json({**START.to_json(), name: value})
    assert parsed is None or Definition.from_json(parsed.to_json()) == parsed


def test_kept_files_replace_none_that_an_order_names_and_a_workers_need_approval():
    signed, kept, images = (Blob(digit * 64, 1) for digit in "123")
    release = Target("k3s", "v1.34.1+k3s1", {"amd64": {"k3s": signed}})
    of_master = replace(release, files={"amd64": {"k3s": kept, "images.tar": images}})
    outdated = replace(of_master, version="v1.33.1+k3s1", files={"arm64": {"k3s": kept}})
    definition = rules.with_kept_files(Definition(targets={"kubernetes": release.to_json()}), [of_master, outdated])
    assert definition.kubernetes.files == {"amd64": {"k3s": signed, "images.tar": images}}
    assert rules.only_approved(of_master, {"amd64": [images.digest]}).files == {"amd64": {"images.tar": images}}
    assert rules.only_approved(of_master, {"arm64": [kept.digest]}).files == {}
