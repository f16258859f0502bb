"""Each order restarts a machine once, although the action runs again after the restart."""

from __future__ import annotations

import asyncio
import time
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from kairos_fleet.restart import action, machine
from kairos_fleet.restart.action import Restart
from kairos_fleet.rollout import health
from kairos_fleet.rollout.order import Order, key_of
from kairos_fleet.rollout.rules import Need
from kairos_fleet.turns.local_turns import LocalTurns

from kairos_core import EngineState, EngineStatus
from kairos_sdk.errors import OperationError
from kairos_testing.engines import PLAN, FakeEngine
from kairos_testing.jobs import FakeJobHost
from tests.virtual_clock import virtual_clock


class AgentEnded(BaseException):
    """The agent's process has ended."""


class FakeMachine:
    """Counts restarts. Each one ends the agent, and so does the start of Kubernetes, as a crash at that time would."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.restarts, self.boot, self._patch = 0, 0, monkeypatch.setattr
        self.host, self._directory, self._is_stopped = FakeJobHost(directory), directory, False
        self.host.engine, self.host.engine_state = FakeEngine(), EngineState.READY
        self.host.engine.service = lambda: asyncio.sleep(0, self)
        self._patch(action, "NOTICE", 0)
        self._patch(health, "STABLE", 0)
        self._patch(action, "restart_agent", self.restart_agent)
        self._patch(action, "run_program", self.reboot)
        self._patch(action, "reboot_command", tuple)
        self._patch(machine, "boot_id", lambda: self.boot)

    @property
    def action(self) -> Restart:
        turns = LocalTurns(self.host, None, None)
        run = f"run {self.restarts}"
        return Restart(SimpleNamespace(host=self.host, directory=self._directory, agent_run=run, turns=turns))

    def restart_agent(self) -> None:
        self.restarts += 1
        raise AgentEnded

    async def reboot(self) -> None:
        self.boot += 1
        self.restart_agent()

    async def stop(self) -> None:
        self._is_stopped = True

    async def start(self) -> None:
        if self._is_stopped:
            self._is_stopped = False
            self.restart_agent()


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeMachine:
    made = FakeMachine(tmp_path, monkeypatch)
    await made.host.engine.apply(PLAN)
    return made


def order_for(what: str, unix_time: float = 0, offline: str = "") -> Order:
    target = {"what": what, "offline": offline}
    return Order(kind="restart", id="first", title="Restart", time=int(unix_time), batches=(), target=target)


@pytest.mark.parametrize(("what", "need"), [("agent", Need.TURN), ("engine", Need.TURN), ("machine", Need.DRAIN)])
async def test_each_restart_request_and_each_retry_causes_one_restart(node: FakeMachine, what: str, need: Need) -> None:
    first = order_for(what)
    for count, order in enumerate((first, replace(first, attempt=2), replace(first, id="second")), 1):
        assert await node.action.prepare(order) is need
        with pytest.raises(AgentEnded):
            await node.action.apply(order)
        await node.action.apply(order)
        assert await node.action.prepare(order) is Need.NOTHING
        assert node.restarts == count


@pytest.mark.parametrize("what", ["agent", "engine", "machine"])
async def test_a_rolling_restart_skips_a_machine_that_has_just_rebooted(node: FakeMachine, what: str) -> None:
    await node.action.prepare(order_for(what))
    with pytest.raises(AgentEnded):
        await node.reboot()
    await node.action.apply(order_for(what))
    assert node.restarts == 1


@pytest.mark.parametrize("what", ["agent", "engine", "machine"])
async def test_an_offline_machine_restarts_only_if_it_has_not_booted_since_the_request(node, what: str) -> None:
    me, before_boot = key_of(node.host.me.peer), action.start_time("1") - 5
    assert await node.action.prepare(order_for(what, before_boot, offline=me)) is Need.NOTHING
    assert await node.action.prepare(order_for(what, time.time() + 1, offline=me)) is not Need.NOTHING


async def test_a_restart_of_only_the_agent_does_not_count_as_a_reboot(node: FakeMachine) -> None:
    await node.action.prepare(order_for("machine"))
    with pytest.raises(AgentEnded):
        node.restart_agent()
    with pytest.raises(AgentEnded):
        await node.action.apply(order_for("machine"))
    assert node.boot == 1


async def test_a_machine_that_lost_its_restart_state_file_fails_instead_of_rebooting_again(node: FakeMachine) -> None:
    with pytest.raises(OperationError, match="missing or damaged"):
        await node.action.apply(order_for("machine"))
    assert node.restarts == 0


@pytest.mark.parametrize("earlier_error", ["", "unknown flag"])
async def test_a_restart_fails_if_it_makes_kubernetes_reject_its_arguments(node: FakeMachine, earlier_error) -> None:
    order, node.host.arguments_error = order_for("agent"), earlier_error
    await node.action.prepare(order)
    with pytest.raises(AgentEnded):
        await node.action.apply(order)
    await node.action.apply(order)
    node.host.arguments_error = "invalid value"
    with pytest.raises(OperationError, match="did not start with its new arguments: invalid value"):
        await node.action.apply(order)


@pytest.mark.parametrize("had_one", [True, False])
async def test_a_reboot_waits_for_a_pod_network_only_if_the_node_had_one(node: FakeMachine, had_one: bool) -> None:
    status = EngineStatus(EngineState.READY, lacks_pod_network=not had_one)
    node.host.engine.status = lambda: asyncio.sleep(0, status)
    for attempt in (1, 2):
        order = replace(order_for("machine"), attempt=attempt)
        await node.action.prepare(order)
        with pytest.raises(AgentEnded):
            await node.action.apply(order)
        status = replace(status, lacks_pod_network=True)
        outcome = pytest.raises(OperationError, match="pod network has not come back") if had_one else nullcontext()
        with virtual_clock(), outcome:
            await node.action.apply(order)
