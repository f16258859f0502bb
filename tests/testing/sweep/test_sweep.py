"""A fault at each step of an operation. `./run sweep` plays any part, and can continue where it has stopped."""

from dataclasses import replace
from unittest import mock

import pytest

from kairos_testing.sweep.operations import OPERATIONS
from kairos_testing.sweep.plan import MAIN_FAULTS, Fault, Plan
from kairos_testing.sweep.results import read_results
from kairos_testing.sweep.runner import play_trials, sweep
from tests.virtual_runs import run, shared_runner

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(1200)]


@pytest.fixture
def plan(tmp_path):
    return Plan(results=tmp_path / "results")


def require_passed(results):
    failures = [each.describe() for each in results if each.failure]
    assert not failures, "\n\n".join(failures)
    assert len(results) > 1, "the plan has no trial"


@pytest.mark.parametrize(("operation", "percent"), [("move-master", 3), ("volume-move", 3)])
def test_an_operation_survives_a_sample_of_faults(plan, operation, percent):
    require_passed(sweep(shared_runner(), operation, replace(plan, percent=percent)))


@pytest.mark.thorough
@pytest.mark.timeout(14400)
@pytest.mark.parametrize("operation", OPERATIONS)
def test_an_operation_survives_each_fault_at_each_step(plan, operation):
    require_passed(sweep(shared_runner(), operation, plan))


def test_the_trials_strike_each_step_and_leave_their_parent_as_it_was(plan):
    with_trials = run(play_trials, "rotate", replace(plan, faults=MAIN_FAULTS))
    *trials, undisturbed = results = read_results(plan.results)
    require_passed(results)
    assert [each.step for each in trials] == undisturbed.all_steps
    assert with_trials.trace == run(play_trials, "rotate", replace(plan, percent=0)).trace


async def move_with_a_status_that_is_always_healthy(lab, plan):
    with mock.patch("kairos_testing.sweep.owner._problems", return_value=[]):
        await play_trials(lab, "move-master", plan)


@pytest.mark.thorough
def test_unfinished_work_behind_a_healthy_status_fails_a_trial(plan):
    run(move_with_a_status_that_is_always_healthy, replace(plan, faults=[Fault.KILLED_COMMAND]))
    failures = {each.failure for each in read_results(plan.results)}
    assert "waited 90 s in vain until a master is ready, as the status says" in failures
