"""The reason that a rollout gives when a restarted agent does not confirm a change in time."""

import asyncio
from types import SimpleNamespace

import pytest
from kairos_fleet import trial_action
from kairos_fleet.apply.action import ApplySettings
from kairos_fleet.definition.record import Definition
from kairos_fleet.errors import FleetError

from kairos_core import EngineState, EngineStatus, Member, Trial


def settings_action(host):
    definitions = SimpleNamespace(current=lambda: Definition(uid="ours"))
    fleet = SimpleNamespace(host=host, directory=host.state_directory, loaded_settings=b"", definitions=definitions)
    return ApplySettings(fleet)


async def test_a_machine_that_recovers_too_late_reports_the_time_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(trial_action, "POLL", 0)
    monkeypatch.setattr(trial_action, "STABLE", 0)
    trial, answers = Trial(tmp_path), [False, True]
    peer = "12D3KooWH9GVK7trYstYJrrtwxKRVng23LnQWGgFMQV5Brd18vLW"

    def is_alive(_):
        if answer := answers.pop(0):
            trial.reject()  # as the watchdog does when the time is over
        return answer

    host = SimpleNamespace(state_directory=tmp_path, is_member=lambda _: True, is_alive=is_alive)
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    trial.begin([], {"order": "a/1", "peers": [peer], "witnesses": {}, "was_ready": False})
    with pytest.raises(FleetError, match=r"not healthy in time .* Last problem: it lost its peers"):
        await action.apply(SimpleNamespace(id="a", attempt=1))


async def test_a_change_is_not_confirmed_while_kubernetes_runs_with_its_previous_arguments(tmp_path, monkeypatch):
    host, trial = (
        SimpleNamespace(state_directory=tmp_path, arguments_error="unknown flag", is_alive=bool),
        Trial(tmp_path),
    )
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    trial.begin([], {"order": "a/1", "peers": [], "witnesses": {}, "was_ready": False, "arguments_error": ""})
    with pytest.raises(FleetError, match="did not start with its new arguments: unknown flag"):
        await action.apply(SimpleNamespace(id="a", attempt=1))
    assert trial.step == "pending"


async def test_settings_are_not_confirmed_if_the_api_server_then_has_other_data(tmp_path, monkeypatch):
    ready = EngineStatus(EngineState.READY)
    host = SimpleNamespace(state_directory=tmp_path, is_alive=bool, engine_state=ready.state, me=Member(None))
    host.engine, trial = SimpleNamespace(status=lambda: asyncio.sleep(0, ready)), Trial(tmp_path)
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    monkeypatch.setattr("kairos_fleet.apply.action.served_uid", lambda _: asyncio.sleep(0, "empty"))
    trial.begin([], {"order": "a/1", "peers": [], "witnesses": {}, "was_ready": True})
    with pytest.raises(FleetError, match="has the data of another cluster"):
        await action.apply(SimpleNamespace(id="a", attempt=1))
    assert trial.step == "pending"
