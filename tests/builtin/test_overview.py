"""The dashboard's data: the health summary, and an event stream that sends only changes."""

from __future__ import annotations

import json
from contextlib import aclosing
from dataclasses import replace

import pytest

from kairos_app.builtin.dashboard import overview_feed
from kairos_app.builtin.dashboard.overview import CABLE, WATCH, overview
from kairos_app.builtin.dashboard.overview_feed import SETTLE_TIME, AlarmDelay
from kairos_app.health import summary
from kairos_core.model import Command, Finding, Remedy, Severity
from kairos_testing.control import FakeControl, fake_machine
from kairos_testing.served import ServedNode

ONE, TWO, THREE = (str(fake_machine(number).peer) for number in (1, 2, 3))


def judged(message: str, remedy: str = "", *others: Finding) -> dict:
    control, verdict = FakeControl(), Finding("network", Severity.WRONG, message, remedy)
    control.change(verdict=verdict)
    control.findings = (verdict, *others)
    return overview(control)


@pytest.mark.parametrize(
    ("headline", "between", "detail"),
    [
        ("node-1 reports: the disk /var of node-1 is nearly full", ": ", "2 MB of 32 GB are free"),
        ("c does not answer", "; ", "the other 4 are ready"),
        ("a does not answer", ", ", "so the cluster has no master: running pods continue"),
        ("node-2: k3s has ended", "", ""),
    ],
)
def test_the_dashboard_headline_is_the_first_part_of_the_health_summary(
    headline: str, between: str, detail: str
) -> None:
    assert judged(headline + between + detail)["verdict"] == {"mood": "wrong", "headline": headline, "detail": detail}


def test_the_dashboard_lists_errors_first_without_repeating_a_suggested_fix() -> None:
    full = Finding("disk", Severity.WRONG, "the disk is full", "make room")
    note, clock = (
        Finding("n", Severity.NOTE, "slow"),
        Finding("clock", Severity.WRONG, "late", Remedy("on b: ", Command("kairos doctor"))),
    )
    steps = judged(full.message, full.remedy, note, full, clock)["todo"]
    assert [(each["message"], each["advice"], each["command"]) for each in steps] == [
        ("", "make room", ""),
        ("late", "on b: ", "kairos doctor"),
        ("slow", "", ""),
    ]


@pytest.mark.parametrize("name", ["x; reboot", "$(reboot)", "x\nreboot", "x\n", "`reboot`", "x >/etc/passwd", "x|sh"])
def test_text_with_shell_metacharacters_is_not_shown_as_a_command(name: str) -> None:
    assert judged("two clusters", f"kairos cluster adopt {name}")["todo"][0]["command"] == ""


def test_the_dashboard_counts_only_tunnels_to_live_machines() -> None:
    control = FakeControl()
    control.change(machines=tuple(replace(each, name="same") for each in control.node.machines))
    members = [{"peer": TWO, "state": "up", "path": "relay b"}, {"peer": THREE, "state": "waiting"}, "odd"]
    control.states["vpn"] = {"members": members}
    shown = overview(control)
    assert [shown["counts"][name] for name in ("tunnels", "tunnels_up", "relayed", "silent")] == [1, 1, 1, 1]
    assert shown["machines"][TWO]["tunnel"]["relay"] == "b"
    assert len({each["label"] for each in shown["machines"].values()}) == 3


async def test_the_dashboard_stream_sends_the_full_state_first_and_then_only_updates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("SAMPLE_INTERVAL", "SAMPLE_RESTS", "HEARTBEAT"):
        monkeypatch.setattr(overview_feed, name, 0)
    control = FakeControl()
    async with aclosing(overview_feed.overview_events(control)) as events:
        whole = json.loads((await anext(events)).partition(b"data: ")[2])
        assert whole == overview(control)
        control.change(machines=(control.node.me, fake_machine(2, alive=False)))
        changed = json.loads((await anext(events)).partition(b"data: ")[2])
        assert set(changed) == {"machines", "counts"}
        assert changed["machines"] == {TWO: overview(control)["machines"][TWO], THREE: None}
        assert await anext(events) == b"event: overview\ndata: {}\n\n"


async def test_all_connected_dashboards_share_one_copy_of_the_status(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(overview_feed, "SAMPLE_INTERVAL", 3600)
    control, feed = FakeControl(), overview_feed.overview_events
    async with aclosing(feed(control)) as one, aclosing(feed(control)) as other:
        first = await anext(one)
        control.change(entries=8)
        assert await anext(other) == first
    async with aclosing(feed(control)) as later:
        assert await anext(later) != first


def test_another_website_cannot_read_the_overview_or_remove_a_machine(agent: ServedNode) -> None:
    leave, foreign = "/api/v1/machines/node-2/leave", {"Origin": "http://other.example"}
    assert agent.ask("GET", "/api/v1/overview", headers=foreign, tcp=True).code == "cross_site"
    assert agent.ask("POST", leave, tcp=True).code == "token_needed"
    with_token = {**foreign, "Authorization": f"Bearer {agent.token}"}
    assert agent.ask("POST", leave, headers=with_token, tcp=True).code == "cross_site"


def test_the_dashboard_and_the_health_summary_use_the_same_text_constants() -> None:
    assert (CABLE, WATCH) == (summary.CABLE, summary.WATCH)


def test_the_copy_buttons_follow_the_commands_and_not_the_wording() -> None:
    remedy = Remedy("try ", Command("kairos volume list"), " before ", Command("kairos volume enable"))
    marked = Finding("a", Severity.NOTE, "marked", remedy, code="a")
    unmarked = Finding("b", Severity.NOTE, "unmarked", "never run: kairos leave", code="b")
    hostile = Finding("c", Severity.NOTE, "hostile", Command("kairos cluster adopt $(reboot)"), code="c")
    steps = judged("wrong", "", marked, unmarked, hostile)["todo"]
    assert [(each["advice"], each["command"], each.get("also")) for each in steps] == [
        ("try kairos volume list before ", "kairos volume enable", ["kairos volume list"]),
        (unmarked.remedy, "", None),
        (hostile.remedy, "", None),
    ]


@pytest.mark.parametrize(
    ("remedy", "is_offered"),
    [(Remedy(Command("kairos restore"), " brings it back"), True), ("do not run kairos restore", False)],
)
def test_a_restore_is_offered_only_if_a_finding_has_that_command(remedy: str, *, is_offered: bool) -> None:
    control = FakeControl()
    control.change(machines=())
    control.findings = (Finding("first master", Severity.WRONG, "it is gone", remedy, code="first-master-offline"),)
    assert overview(control)["offers"]["restore"] is is_offered


def test_a_machine_that_is_cut_off_shows_no_finding_about_the_cluster() -> None:
    control = FakeControl()
    control.change(verdict=Finding(CABLE, Severity.WRONG, "this machine is cut off", "check its cable"))
    control.findings = (Finding("backups", Severity.WRONG, "the newest backup has no copy"),)
    assert [each["advice"] for each in overview(control)["todo"]] == ["check its cable"]


def test_a_bridge_blames_a_machine_only_when_no_further_one_has_stopped_answering() -> None:
    def shown(*states: str) -> dict:
        machines = {str(number): {"state": state} for number, state in enumerate(states)}
        return {"me": {"kind": "operator"}, "machines": machines, "todo": ["restore"], "offers": {"restore": True}}

    delay = AlarmDelay()
    assert delay.apply(shown("silent", "ready", "ready"), 0)["todo"], "it was offline before the page was opened"
    held = delay.apply(shown("silent", "silent", "ready"), 1)
    assert (held["todo"], held["offers"]["restore"]) == ([], False)
    assert delay.apply(shown("silent", "silent", "ready"), 1 + SETTLE_TIME)["todo"]
