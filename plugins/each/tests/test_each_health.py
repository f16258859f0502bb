"""A cluster's health and its line in the overview, for given answers of a bridge."""

from dataclasses import replace

from kairos_each.health import State, from_answers
from kairos_each.overview import format_overview


def health(*findings, **states):
    machines = [
        {"name": name, "kind": "node", "state": state, "alive": state != "silent", "version": "0.5.0"}
        for name, state in states.items()
    ]
    laptop = {"name": "laptop", "kind": "operator", "state": "idle", "alive": True}
    return from_answers("shop", {"machines": [laptop, *machines], "verdict": {"message": "summary"}}, findings)


def finding(message, *, verdict="wrong", subject="a"):
    return {"check": "disk", "verdict": verdict, "message": message, "code": "disk-full", "subject": subject}


def test_notes_and_removed_machines_leave_a_cluster_healthy():
    found = health(finding("note", verdict="note"), a="ready", b="idle", c="removed")
    assert (found.state, found.ready, found.machines) == (State.HEALTHY, 2, 2)


def test_a_stopped_machine_is_a_problem_although_the_doctor_has_only_a_note():
    assert health(a="stopped").state is State.UNHEALTHY


def test_a_silent_cluster_shows_nothing_that_a_running_bridge_remembers():
    found = health(a="silent")
    assert (found.state, found.ready, found.kairos_versions) == (State.SILENT, 0, ())


def test_a_problem_is_new_if_its_subject_is_new_but_not_if_its_message_changes():
    before = health(finding("9% free"), a="ready")
    after = health(finding("8% free"), finding("1% free", subject="b"), a="ready")
    assert [each.message for each in after.problems_since(before)] == ["1% free"]


def test_a_peer_cannot_add_a_line_to_the_overview():
    found = replace(health(finding("full\n\x1b[2J"), a="ready"), outside_copy_age_seconds=720)
    [_, line] = format_overview([found]).splitlines()
    assert " ".join(line.split()) == r"shop unhealthy 1/1 0.5.0 - 12 min ago full\n\x1b[2J"
