"""The entry with the findings that only one node can work out."""

from dataclasses import replace

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from kairos_app.health.shared_findings import (
    PENDING_APPROVAL,
    REWORD,
    SETTLING,
    SharedFindings,
    findings_of_masters,
    problems_of_others,
    without_known,
)
from kairos_core.cluster.view import NodeEntry, Report, View
from kairos_core.health.situation import Situation
from kairos_core.model import Cause, Command, Finding, FindingKind, PeerId, Remedy, Role, Severity

LAPTOP, MASTER, WORKER = PEERS = [PeerId(bytes([number]) * 32) for number in (1, 2, 3)]
NAMES = {MASTER: "master", WORKER: "worker"}
VIEW = View(
    me=LAPTOP,
    nodes={peer: NodeEntry(peer=peer, name=name) for peer, name in NAMES.items()},
    reports={MASTER: Report(role=Role.MASTER)},
    alive=frozenset(PEERS),
)
SITUATION = Situation(VIEW, None)

FULL = Finding("disk", Severity.WRONG, "2 MB are free", kind=FindingKind("disk-full", cause=Cause.NONE))
DOWN = Finding("vpn", Severity.WRONG, "the VPN is down", kind=FindingKind("vpn-down"))
NOTE = Finding("zones", Severity.NOTE, "no zone", Remedy("run: ", Command("kubectl get")), code="no-zone", subject="a")

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.sampled_from(["message", "remedy", "check", "code"]), inner),
    max_leaves=8,
)


def test_a_healthy_node_has_no_entry():
    assert SharedFindings(str).update([], [], 0) is None


def test_a_problem_that_a_restart_may_explain_must_last():
    shared = SharedFindings(str)
    assert shared.update([DOWN, FULL], [], 0) == {"problems": [FULL.message]}
    assert shared.update([DOWN, FULL], [], SETTLING) == {"problems": [FULL.message, DOWN.message]}
    assert shared.update([], [], SETTLING + 1) is None
    assert shared.update([DOWN], [], SETTLING + 2) is None


def test_a_changed_list_of_pending_machines_is_published_at_once():
    shared = SharedFindings(str)
    for now, names in enumerate(["a, b", "b"]):
        pending = Finding("door", Severity.NOTE, f"machines pending approval: {names}", code=PENDING_APPROVAL)
        [row] = shared.update([], [pending], now)["of_jobs"]
        assert row["message"] == pending.message


def test_a_changed_number_is_published_only_after_a_while():
    shared = SharedFindings(str)
    first = shared.update([FULL], [], 0)
    fuller = replace(FULL, message="1 MB is free")
    assert shared.update([fuller], [], REWORD - 1) == first
    assert shared.update([fuller], [], REWORD) == {"problems": [fuller.message]}


def test_secrets_are_not_published():
    leaky = Finding("job", Severity.WRONG, "hush", Command("login hush"), subject="hush", kind=FULL.kind)
    entry = SharedFindings(lambda text: text.replace("hush", "***")).update([leaky], [leaky], 0)
    assert "***" in str(entry)
    assert "hush" not in str(entry)


def test_the_note_of_a_master_keeps_its_code_and_its_commands():
    entries = {MASTER: SharedFindings(str).update([], [NOTE], 0)}
    assert list(findings_of_masters(SITUATION, entries)) == [replace(NOTE, message="master reports: no zone")]


def test_a_worker_can_suggest_no_command():
    entries = {WORKER: SharedFindings(str).update([replace(FULL, remedy=Command("rm -r /"))], [NOTE], 0)}
    assert list(findings_of_masters(SITUATION, entries)) == []
    [problem] = problems_of_others(SITUATION, entries)
    assert (problem.message, problem.remedy) == ("worker reports: 2 MB are free", "on worker: kairos doctor")


def test_the_entry_of_an_offline_machine_is_ignored():
    entries = {MASTER: SharedFindings(str).update([FULL], [NOTE], 0)}
    offline = Situation(replace(VIEW, alive=frozenset({LAPTOP, WORKER})), None)
    assert [*problems_of_others(offline, entries), *findings_of_masters(offline, entries)] == []


def test_many_long_findings_fit_into_the_ledger_with_the_problems_first():
    text = "🙂" * 5000
    notes = [Finding(text, Severity.NOTE, text, Command(text), code="long", subject=text)] * 100
    entry = SharedFindings(str).update([replace(FULL, message=text)] * 9, [*notes, DOWN], 0)
    assert len(msgpack.packb(entry)) < 16_000
    codes = [each.code for each in findings_of_masters(SITUATION, {MASTER: entry})]
    assert (codes[0], codes[-1]) == ("vpn-down", "more-problems")


def test_a_bridge_shows_each_problem_once():
    other = replace(NOTE, subject="b")
    assert without_known([NOTE, other, other], [replace(NOTE, message="its own words")]) == [other]


@given(st.dictionaries(st.sampled_from(["problems", "of_jobs", "omitted"]), JSON))
def test_any_entry_gives_printable_findings(entry):
    entries = {MASTER: entry}
    for each in (*problems_of_others(SITUATION, entries), *findings_of_masters(SITUATION, entries)):
        assert f"{each.check}{each.message}{each.remedy}{each.subject}".isprintable()
