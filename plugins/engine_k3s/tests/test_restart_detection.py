"""The k3s health check notices a restart, so that it does not trust the Node status of the old kubelet."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from kairos_engine_k3s import health
from kairos_engine_k3s.launch import HOME

from kairos_core import EngineState
from kairos_sdk.service.installed_files import Disk


async def test_the_cached_node_status_is_cleared_while_the_k3s_api_server_is_still_starting(tmp_path, monkeypatch):
    monkeypatch.setattr(health, "ask_kubelet", AsyncMock(return_value=False))
    monkeypatch.setattr(health, "OwnNode", Mock(return_value=(node := Mock())))
    supervisor = SimpleNamespace(is_running=AsyncMock(return_value=True), log=AsyncMock(return_value=""))
    launch = Mock(is_server=True, runs_node=True, health_port=1, data_directory="/data", secrets=())
    status = await health.HealthChecker(supervisor, Disk(HOME, tmp_path)).status(launch)
    assert (status.state, status.message) == (EngineState.STARTING, "k3s is starting")
    node.forget.assert_called_once()
