"""The checks in `records` pass a correct engine and catch each injected fault."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from kairos_core.errors import EngineError
from kairos_core.interfaces import EngineService
from kairos_core.model import EngineState, EngineStatus
from kairos_core.settings import SecretStr
from kairos_sdk.service.definition import Home, Service
from kairos_sdk.service.engine_service import SupervisedService
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor
from kairos_testing.engines import FakeEngine, FakeService
from kairos_testing.records import (
    LeftoverMachine,
    check_damaged_record,
    check_exit_is_reported,
    check_log,
    check_no_service,
    check_stop_is_reported,
)

HOME = Home("/var/lib/kairos/engine_fake", "/etc/fake")
SERVICE = Service("fake", ("run",), {"TOKEN": SecretStr("hush-hush")})
LINES = {"joining": "joining", "with hush-hush": "with …"}

Make = Callable[..., LeftoverMachine]


def _redact(line: str, secrets: Sequence[str]) -> str:
    for secret in secrets:
        line = line.replace(secret, "…")
    return line


class Reader(FakeEngine):
    """An engine that reads its state from disk. `fault` selects its bug."""

    def __init__(self, root: Path, supervisor: Supervisor, fault: str) -> None:
        super().__init__()
        self.disk, self.supervisor, self.fault = Disk(HOME, root), supervisor, fault

    async def service(self) -> EngineService | None:
        if self.fault == "makes a service up":
            return FakeService()
        redact = (lambda line, _: line) if self.fault == "shows secrets" else _redact
        service = SupervisedService(self.supervisor, self.disk, redact)
        return service if service.name and self.fault != "forgets" else None

    async def status(self) -> EngineStatus:
        try:
            state = self.disk.state()
        except EngineError as error:
            message = "oh" if self.fault == "is terse" else str(error)
            return EngineStatus(EngineState.STARTING if self.fault == "hopes" else EngineState.FAILED, message)
        if not state.service:
            return EngineStatus(EngineState.STARTING if self.fault == "hopes early" else EngineState.ABSENT)
        if self.fault != "is unforgiving" and await self.supervisor.is_stopped(state.service):
            return EngineStatus(EngineState.STOPPED)
        secrets = [] if self.fault == "shows secrets" else list(self.disk.environment().values())
        said = _redact((await self.supervisor.log(state.service)).strip(), secrets)
        return EngineStatus(EngineState.STARTING if self.fault == "hopes" else EngineState.FAILED, said)


@pytest.fixture
def left(tmp_path: Path) -> Make:
    def make(fault: str = "", name: str = "a") -> LeftoverMachine:
        return LeftoverMachine(partial(Reader, fault=fault), HOME, tmp_path / name)

    return make


async def test_conformance_check_accepts_an_engine_that_reads_its_state_from_disk(left: Make) -> None:
    await check_no_service(left())
    await check_log(left(), SERVICE, LINES)
    await check_exit_is_reported(left(name="b"), SERVICE, "no hush-hush", "no …", health_port=10248)
    await check_damaged_record(left(name="c"))
    await check_stop_is_reported(left(name="d"), SERVICE)


async def test_conformance_check_rejects_an_engine_that_reports_a_clean_stop_as_failure(left: Make) -> None:
    with pytest.raises(AssertionError, match="a stopped service must not be failed"):
        await check_stop_is_reported(left("is unforgiving"), SERVICE)


async def test_conformance_check_rejects_an_engine_that_reports_a_nonexistent_service(left: Make) -> None:
    made_up = left("makes a service up")
    with pytest.raises(AssertionError, match="there must be no service"):
        await check_no_service(made_up)
    with pytest.raises(AssertionError, match="the service is another, not fake"):
        await check_log(made_up, replace(SERVICE, name="another"), LINES)


@pytest.mark.parametrize(("fault", "what"), [("forgets", "must be found"), ("shows secrets", "with secrets redacted")])
async def test_conformance_check_rejects_a_log_that_is_missing_or_shows_secrets(
    left: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_log(left(fault), SERVICE, LINES)


@pytest.mark.parametrize(
    ("fault", "what"),
    [
        ("hopes early", "must be absent, not starting"),
        ("hopes", "an exited service must not be starting"),
        ("shows secrets", "the last error, without secrets"),
    ],
)
async def test_conformance_check_rejects_an_engine_that_hides_an_exit_or_leaks_secrets(
    left: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_exit_is_reported(left(fault), SERVICE, "no hush-hush", "no …")


@pytest.mark.parametrize(
    ("fault", "what"), [("hopes", "must be a failure, not starting"), ("is terse", "reported: oh")]
)
async def test_conformance_check_rejects_an_engine_that_ignores_a_corrupt_state_file(
    left: Make, fault: str, what: str
) -> None:
    with pytest.raises(AssertionError, match=what):
        await check_damaged_record(left(fault))
