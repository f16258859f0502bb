"""Which removals and replacements are in progress, and what the status accepts from a job."""

from dataclasses import replace

import pytest

from kairos_app.control.activities import MAX_ACTIVITIES, MAX_TEXT, bounded, membership_activities
from kairos_core import Job, PeerId, PeerService
from kairos_core.cluster.view import NodeEntry, Replacement, Report, View
from kairos_core.health.situation import Situation
from kairos_core.interfaces.job import Activity

ME = PeerId(b"\1" * 32)
OLD = PeerId(b"\2" * 32)
NEW = PeerId(b"\3" * 32)
VIEW = View(ME, nodes={ME: NodeEntry(ME, "me"), OLD: NodeEntry(OLD, "old"), NEW: NodeEntry(NEW, "new")})


def listed(*alive, **changes):
    view = replace(VIEW, alive=frozenset({ME, *alive}), **changes)
    return [(each.title, each.machines, each.state) for each in membership_activities(Situation(view))]


def test_a_removal_is_listed_until_the_machine_is_gone():
    assert listed(OLD, leave_requests={OLD: ""}) == [("Removal of old", (OLD,), "running")]
    assert listed(leave_requests={OLD: ""}) == []


def test_a_machine_that_leaves_by_itself_is_listed_only_while_it_is_online():
    reports = {OLD: Report(phase="leaving")}
    assert listed(OLD, reports=reports) == [("Removal of old", (OLD,), "running")]
    assert listed(reports=reports) == []


def test_a_replacement_waits_for_an_offline_successor_and_is_not_listed_after_the_takeover():
    request = {"leave_requests": {OLD: ""}, "replacements": {OLD: Replacement(peer=OLD, successor=NEW)}}
    assert listed(NEW, **request) == [("Replacement of old", (OLD, NEW), "running")]
    assert listed(**request) == [("Replacement of old", (OLD, NEW), "waiting")]
    assert listed(nodes={**VIEW.nodes, NEW: NodeEntry(NEW, "old", replaces=str(OLD))}, **request) == []


def test_the_activities_of_a_job_are_bounded_and_a_command_is_never_shortened():
    text = "a\n" * MAX_TEXT
    found = bounded([Activity(kind="test", title=text, message=text, stop_command=text)] * 2 * MAX_ACTIVITIES)
    short = "a?" * (MAX_TEXT // 2)
    assert found == [Activity(kind="test", title=short, message=short)] * MAX_ACTIVITIES


@pytest.mark.parametrize("base", [Job, PeerService])
def test_a_plugin_may_assign_is_in_use_or_leave_it_out(base):
    part = type("Part", (base,), {"run": None, "serve": None})()
    assert part.is_in_use is False
    part.is_in_use = True
    assert part.is_in_use is True
