"""The agent restarts a discovery plugin that has failed."""

import asyncio
from types import SimpleNamespace

import pytest

from kairos_core.agent import agent
from kairos_core.errors import NetworkError


@pytest.mark.parametrize("error", [NetworkError("no socket"), FileNotFoundError("no socket")])
async def test_a_failed_discovery_is_restarted_and_its_warning_ends_when_it_works(error, monkeypatch, caplog) -> None:
    monkeypatch.setattr(agent, "DISCOVER_AGAIN", 0.01)
    node, warnings = SimpleNamespace(discovery_errors={}), []

    async def run(_host) -> None:
        warnings.append(node.discovery_errors.get("test", ""))
        if len(warnings) < 3:
            raise error
        await asyncio.sleep(0.02)

    await agent.Node._discover(node, "test", SimpleNamespace(run=run), None)
    assert ["no socket" in each for each in warnings] == [False, True, True]
    assert node.discovery_errors == {}
    assert len(caplog.records) == 1
