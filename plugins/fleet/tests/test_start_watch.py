"""Telling a slow start of Kubernetes from a failed one."""

import pytest
from kairos_fleet.rollout.health import CRASH_TIMEOUT, StartWatch

from kairos_core import EngineState
from kairos_core.model import READY_TIMEOUT


def fails_at(is_down, state=EngineState.FAILED, **limits):
    watch = StartWatch(0, **limits)
    states = {now: state if is_down(now) else EngineState.STARTING for now in range(int(READY_TIMEOUT))}
    return next((now for now, each in states.items() if watch.has_failed(each, now)), None)


@pytest.mark.parametrize("exit_at", [0, 100, 400])
def test_a_slow_start_with_a_single_exit_has_not_failed(exit_at):
    assert fails_at(lambda now: exit_at <= now < exit_at + 10, longest_failure=20) is None


@pytest.mark.parametrize("state", [EngineState.FAILED, EngineState.STOPPED])
def test_a_kubernetes_that_stays_down_does_not_get_the_time_of_a_slow_one(state):
    assert fails_at(lambda _: True, state) == CRASH_TIMEOUT


def test_an_unbroken_failure_may_have_a_shorter_limit():
    assert fails_at(lambda now: now > 30, longest_failure=20) == 50


@pytest.mark.parametrize(("period", "limit", "end"), [(30, 120, 145), (75, 120, 145), (30, 300, 325)])
def test_a_kubernetes_that_keeps_exiting_fails_at_its_first_exit_after_the_limit(period, limit, end):
    assert fails_at(lambda now: now % period >= period - 5, crash_timeout=limit) == end
