"""Which line of k3s' log the status gives as the reason, and when."""

from unittest.mock import AsyncMock, Mock

import pytest
from kairos_engine_k3s import health
from kairos_engine_k3s.launch import HOME, Launch

from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

JOINING = "k3s is joining the cluster"


class Start:
    """A k3s whose kubelet never answers."""

    def __init__(self, root):
        self.lines = []
        self.clock = Mock(return_value=0.0)
        self.supervisor = FakeSupervisor()
        self.supervisor.log = AsyncMock(side_effect=lambda _: "\n".join(self.lines))
        self.checker = health.HealthChecker(self.supervisor, Disk(HOME, root), self.clock)

    def log(self, level, message):
        self.lines.append(f'time="2027-01-05T15:33:52Z" level={level} msg="{message}"')

    async def message(self, after=0.0):
        self.clock.return_value += after
        return (await self.checker.status(Launch("k3s-agent", ("agent",), {}))).message


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setattr(health, "ask_kubelet", AsyncMock(return_value=False))
    return Start(tmp_path)


async def test_an_unknown_error_is_the_reason_only_once_a_start_takes_too_long(start):
    start.log("error", "out of luck")
    assert await start.message() == JOINING
    assert await start.message(after=health.YOUNG - 1) == JOINING
    assert await start.message(after=1) == f"{JOINING}; k3s says: out of luck"
    start.supervisor.process_id = AsyncMock(return_value=4711)
    assert await start.message() == JOINING


async def test_unknown_errors_replace_each_other_slowly_and_never_replace_an_obstacle(start):
    await start.message()
    start.log("error", "one")
    assert (await start.message(after=health.YOUNG)).endswith(": one")
    start.log("error", "two")
    assert (await start.message(after=1)).endswith(": one")
    assert (await start.message(after=health.QUOTE_INTERVAL)).endswith(": two")
    start.log("info", "Waiting to retrieve agent configuration; server is not ready: no route")
    start.log("error", "three")
    assert (await start.message()).endswith(": no route")
    assert (await start.message(after=health.QUOTE_INTERVAL)).endswith(": no route")


async def test_an_exit_is_blamed_only_on_an_error_just_before_it(start):
    start.supervisor.is_running = AsyncMock(return_value=False)
    start.supervisor.is_stopped = AsyncMock(return_value=False)
    start.log("error", "Failed to start ContainerManager")
    start.lines += ["Unit process 7 (containerd-shim) remains running after unit stopped."] * 9
    assert await start.message() == "k3s has ended; k3s says: Failed to start ContainerManager"
    for _ in range(9):
        start.log("info", "all is well")
    assert await start.message() == "k3s has ended"
