"""When a restarted agent confirms a change, and the reason that a rollout gives if it does not."""

import asyncio
import threading
from types import SimpleNamespace

import pytest
from kairos_fleet import first_start, trial_action
from kairos_fleet.apply.action import ApplySettings
from kairos_fleet.apply.first_settings import FirstSettings
from kairos_fleet.definition.record import Definition
from kairos_fleet.files import write_file
from kairos_fleet.rollout.state import Step

from kairos_app.install.trial import Trial
from kairos_core import EngineState, EngineStatus, Member, Role
from kairos_core.host.files import APPLIED_SETTINGS
from kairos_sdk.errors import OperationError


def settings_action(host, kind=ApplySettings):
    definitions = SimpleNamespace(current=lambda: Definition(uid="ours"))
    fleet = SimpleNamespace(host=host, directory=host.state_directory, loaded_settings=b"", definitions=definitions)
    fleet.trial_lock = threading.Lock()
    fleet.rollouts = SimpleNamespace(view=lambda: SimpleNamespace(me=None, masters=set(), alive=set()))
    vars(host).setdefault("cluster_members", list)
    return kind(fleet)


async def test_a_machine_that_recovers_too_late_reports_the_time_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(trial_action, "POLL", 0)
    monkeypatch.setattr(trial_action, "STABLE", 0)
    trial, answers = Trial(tmp_path), [False, True]
    peer = "12D3KooWH9GVK7trYstYJrrtwxKRVng23LnQWGgFMQV5Brd18vLW"

    def is_alive(_):
        if answer := answers.pop(0):
            trial.reject()  # as the watchdog does when the time is over
        return answer

    host = SimpleNamespace(config_paths=(), state_directory=tmp_path, is_member=lambda _: True, is_alive=is_alive)
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    trial.begin([], {"order": "a/1", "peers": [peer], "witnesses": {}, "was_ready": False})
    with pytest.raises(OperationError, match=r"not healthy in time .* Last problem: it lost its peers"):
        await action.apply(SimpleNamespace(id="a", attempt=1))


async def test_a_change_is_not_confirmed_while_kubernetes_runs_with_its_previous_arguments(tmp_path, monkeypatch):
    host, trial = (
        SimpleNamespace(config_paths=(), state_directory=tmp_path, arguments_error="unknown flag", is_alive=bool),
        Trial(tmp_path),
    )
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    trial.begin([], {"order": "a/1", "peers": [], "witnesses": {}, "was_ready": False, "arguments_error": ""})
    with pytest.raises(OperationError, match="did not start with its new arguments: unknown flag"):
        await action.apply(SimpleNamespace(id="a", attempt=1))
    assert trial.step == "pending"


async def test_settings_are_not_confirmed_if_the_api_server_then_has_other_data(tmp_path, monkeypatch):
    ready = EngineStatus(EngineState.READY)
    host = SimpleNamespace(
        config_paths=(), state_directory=tmp_path, is_alive=bool, engine_state=ready.state, me=Member(None)
    )
    host.engine, trial = SimpleNamespace(status=lambda: asyncio.sleep(0, ready)), Trial(tmp_path)
    action = settings_action(host)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    monkeypatch.setattr("kairos_fleet.apply.action.served_uid", lambda _: asyncio.sleep(0, "empty"))
    trial.begin([], {"order": "a/1", "peers": [], "witnesses": {}, "was_ready": True})
    with pytest.raises(OperationError, match="has the data of another cluster"):
        await action.apply(SimpleNamespace(id="a", attempt=1))
    assert trial.step == "pending"


@pytest.mark.parametrize(
    ("me", "done", "is_proved"),
    [
        ("second", ["first"], True),
        ("second", ["master"], False),
        ("other", ["first"], False),
        ("master", ["first"], False),
    ],
    ids=["after a worker", "after a master", "with other settings", "on a master"],
)
async def test_only_a_worker_after_another_one_with_the_same_settings_has_a_short_trial(
    tmp_path, monkeypatch, me, done, is_proved
):
    roles = {"master": Role.MASTER, "first": Role.WORKER, "second": Role.WORKER, "other": Role.WORKER}
    members = [SimpleNamespace(peer=peer, role=role) for peer, role in roles.items()]
    action = settings_action(
        SimpleNamespace(config_paths=(), state_directory=tmp_path, cluster_members=lambda: members)
    )
    view = SimpleNamespace(me=me, masters={"master"}, alive=set(roles))
    view.step = lambda peer, _: Step.DONE if peer in done else Step.APPLYING
    action._fleet.rollouts = SimpleNamespace(view=lambda: view)
    (tmp_path / "layers").touch()
    monkeypatch.setattr("kairos_fleet.apply.action.blob_of", lambda _: "layers")
    monkeypatch.setattr("kairos_fleet.apply.action.read_layers", lambda _: [SimpleNamespace(selector="other")])
    monkeypatch.setattr(action, "_fetch", lambda *_: asyncio.sleep(0, tmp_path / "layers"))
    monkeypatch.setattr(action, "_is_selected", lambda selector, peer: selector == peer)
    assert await action.is_proved(SimpleNamespace(target={}, source="")) is is_proved


async def test_a_rollout_waits_for_the_trial_of_a_first_start(tmp_path, monkeypatch):
    monkeypatch.setattr(trial_action, "POLL", 0)
    trial, action, looks = (
        Trial(tmp_path),
        settings_action(SimpleNamespace(config_paths=(), state_directory=tmp_path)),
        [],
    )
    trial.begin([], {"order": "start-1/0"})

    async def observe():
        looks.append(trial.notes["order"])
        if len(looks) == 3:
            assert trial.confirm()
        return {}

    write_file(action._prepared, b"")
    monkeypatch.setattr(action, "_observe", observe)
    monkeypatch.setattr(action, "is_switched", lambda _: True)
    monkeypatch.setattr(action, "_wait_until_healthy", lambda _: asyncio.sleep(0))
    await action.apply(SimpleNamespace(id="a", attempt=1, masters_first=False))
    assert looks == ["start-1/0"] * 3
    assert not trial.is_open


async def test_settings_are_prepared_again_if_the_role_has_changed_before_the_turn(tmp_path, monkeypatch):
    action = settings_action(SimpleNamespace(config_paths=(), state_directory=tmp_path))
    monkeypatch.setattr(action, "content_for", lambda *_: asyncio.sleep(0, b"for the new role"))
    monkeypatch.setattr(action, "_validate", lambda: asyncio.sleep(0))
    monkeypatch.setattr(action, "_observe", lambda: asyncio.sleep(0, {}))
    monkeypatch.setattr(trial_action, "restart_agent", lambda: None)
    monkeypatch.setattr(trial_action, "LONGEST_WAIT", 0)
    with pytest.raises(OperationError, match="did not restart"):
        await action.apply(SimpleNamespace(id="a", attempt=1, target={}, source=""))
    assert (tmp_path / APPLIED_SETTINGS).read_bytes() == b"for the new role"


async def test_settings_are_applied_again_if_the_role_changes_during_their_trial(tmp_path, monkeypatch):
    action = settings_action(SimpleNamespace(config_paths=(), state_directory=tmp_path))
    order = SimpleNamespace(id="a", attempt=1, target={}, source="")
    view = SimpleNamespace(me=None, masters=set(), alive=set(), orders={"settings": order})
    view.step = lambda *_: Step.APPLYING
    action._fleet.rollouts = SimpleNamespace(view=lambda: view)
    write_file(action._prepared, b"")

    async def change_role(_):
        await first_start._install_settings(action._fleet, Definition())

    monkeypatch.setattr(action, "_wait_until_healthy", change_role)
    monkeypatch.setattr(action, "content_for", lambda *_: asyncio.sleep(0, b"for the new role"))
    monkeypatch.setattr(action, "_validate", lambda: asyncio.sleep(0))
    monkeypatch.setattr(action, "_observe", lambda: asyncio.sleep(0, {}))
    monkeypatch.setattr(trial_action, "restart_agent", lambda: None)
    monkeypatch.setattr(trial_action, "LONGEST_WAIT", 0)
    with pytest.raises(OperationError, match="did not restart"):
        await action.apply(order)
    assert (tmp_path / APPLIED_SETTINGS).read_bytes() == b"for the new role"
    assert list(action._prepared.parent.iterdir()) == [action._prepared]


async def test_a_first_start_gives_way_to_a_trial_that_a_rollout_has_begun_meanwhile(tmp_path, monkeypatch):
    trial, action = (
        Trial(tmp_path),
        settings_action(SimpleNamespace(config_paths=(), state_directory=tmp_path), FirstSettings),
    )

    async def validate():
        trial.begin([], {"order": "a/1"})

    monkeypatch.setattr(action, "content_for", lambda _: asyncio.sleep(0, b"p2p: {}"))
    monkeypatch.setattr(action, "_validate", validate)
    monkeypatch.setattr(action, "_observe", lambda: asyncio.sleep(0, {}))
    await action.install({})
    assert (trial.step, trial.notes) == ("pending", {"order": "a/1"})
    assert not action._prepared.exists()
