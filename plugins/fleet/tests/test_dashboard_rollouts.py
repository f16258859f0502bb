"""The dashboard follows a rollout until its last machine has changed, also after the command has ended."""

import pytest
from kairos_fleet.dashboard_actions import follow_rollout

from kairos_core import ControlError


@pytest.fixture
def rollout():
    machines = [{"name": "one", "step": "done", "reason": ""}, {"name": "two", "step": "offline", "reason": ""}]
    return {"id": "a", "kind": "restart", "status": "complete", "machines": machines, "missed": 0}


@pytest.fixture
def steps(rollout):
    other = {"id": "b", "kind": "settings", "status": "complete", "machines": []}
    steps = follow_rollout(lambda _: {"rollouts": [rollout, other]}, {"kind": "restart"})
    assert next(steps) == "not changed yet: two (offline)"
    return steps


def test_the_wait_ends_when_the_offline_machine_has_changed(rollout, steps):
    rollout["machines"][1]["step"] = "done"
    assert list(steps) == []


def test_a_machine_that_fails_after_its_return_fails_the_action(rollout, steps):
    rollout["machines"][1] |= {"step": "failed", "reason": "the disk is full"}
    with pytest.raises(ControlError, match="two: the disk is full"):
        next(steps)


def test_the_removal_of_the_awaited_machine_is_no_success(rollout, steps):
    del rollout["machines"][1]
    with pytest.raises(ControlError, match="removed or skipped: two"):
        next(steps)


@pytest.mark.parametrize(("change", "reason"), [({"id": "c"}, "replaced"), ({"status": "aborted"}, "aborted")])
def test_a_rollout_that_is_replaced_or_aborted_is_no_success(rollout, steps, change, reason):
    rollout |= change
    with pytest.raises(ControlError, match=reason):
        next(steps)
