"""The k3s health check notices a restart, so that it does not trust the Node status of the old kubelet."""

from unittest.mock import AsyncMock, Mock

import pytest
from kairos_engine_k3s import health
from kairos_engine_k3s.launch import HOME

from kairos_core import EngineState
from kairos_sdk.engine.health import FAILED_AFTER
from kairos_sdk.engine.node_status import NodeHealth
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor


async def test_the_cached_node_status_is_cleared_while_the_k3s_api_server_is_still_starting(tmp_path, monkeypatch):
    monkeypatch.setattr(health, "ask_kubelet", AsyncMock(return_value=False))
    monkeypatch.setattr(health, "OwnNode", Mock(return_value=(node := Mock())))
    supervisor = FakeSupervisor()
    launch = Mock(is_server=True, runs_node=True, health_port=1, data_directory="/data", secrets=())
    status = await health.HealthChecker(supervisor, Disk(HOME, tmp_path)).status(launch)
    assert (status.state, status.message) == (EngineState.STARTING, "k3s is starting")
    node.forget.assert_called_once()


@pytest.mark.parametrize(
    ("answers", "node", "state"),
    [
        (False, NodeHealth(), EngineState.FAILED),
        (True, NodeHealth("PLEG is not healthy", is_unready=True), EngineState.FAILED),
        (True, NodeHealth("the API server is unreachable"), EngineState.STARTING),
    ],
)
async def test_a_fault_of_a_node_that_was_ready_is_a_failure_until_k3s_restarts(
    tmp_path, monkeypatch, answers, node, state
):
    clock = Mock(return_value=0.0)
    supervisor = FakeSupervisor()
    launch = Mock(is_server=False, runs_node=True, health_port=1, data_directory="/data", secrets=())
    checker = health.HealthChecker(supervisor, Disk(HOME, tmp_path), clock)

    async def states(answers, node):
        monkeypatch.setattr(health, "ask_kubelet", AsyncMock(return_value=answers))
        monkeypatch.setattr(checker.node, "health", AsyncMock(return_value=node))
        first = await checker.status(launch)
        clock.return_value += FAILED_AFTER
        return first.state, (await checker.status(launch)).state

    assert await states(answers, node) == (EngineState.STARTING, EngineState.STARTING)
    for _ in range(2):
        assert await states(True, NodeHealth()) == (EngineState.READY, EngineState.READY)
        assert await states(answers, node) == (EngineState.STARTING, state)
    checker.forget_exits()
    assert await states(answers, node) == (EngineState.STARTING, EngineState.STARTING)

    await states(True, NodeHealth())
    monkeypatch.setattr(supervisor, "process_id", AsyncMock(return_value=2))  # restarted between two checks
    assert await states(answers, node) == (EngineState.STARTING, EngineState.STARTING)
