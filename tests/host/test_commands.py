"""The systemctl and rc-service calls for engines and the agent, and the errors for failed commands."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_app.install.init_system import Init, OpenRcInit, SystemdInit
from kairos_core.errors import EngineError, ServiceError
from kairos_sdk.host.commands import Command
from kairos_sdk.service.definition import Home
from kairos_sdk.service.openrc import OpenRc
from kairos_sdk.service.supervisor import Supervisor
from kairos_sdk.service.systemd import Systemd


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file in which the fake commands record their arguments. No real init system is in PATH."""
    for name in ("systemctl", "rc-service", "rc-update"):
        (tmp_path / name).write_text(f"#!/bin/sh\nprintf '%s; ' \"$*\" >> {tmp_path}/calls\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path / "calls"


@pytest.mark.parametrize(
    ("supervisor", "expected"),
    [
        (
            Systemd(),
            "daemon-reload; enable a.service; start --no-block a.service; "
            "daemon-reload; enable a.service; reset-failed a.service; restart --no-block a.service; "
            "show -p ActiveState,SubState,UnitFileState,MainPID,Job,NRestarts,ExecMainCode,ExecMainStatus a.service; "
            "stop a.service; disable a.service; ",
        ),
        (
            OpenRc(Home("/state", "/settings")),
            "add a default; a start; add a default; a restart; a status; --ifexists a stop; delete a default; ",
        ),
    ],
    ids=["systemd", "OpenRC"],
)
async def test_an_engine_service_is_enabled_on_start_and_disabled_on_stop(
    supervisor: Supervisor, expected: str, calls: Path
) -> None:
    for step in (supervisor.start, supervisor.restart, supervisor.is_running, supervisor.stop):
        await step("a")
    assert calls.read_text() == expected


@pytest.mark.parametrize(
    ("init", "expected"),
    [
        (
            SystemdInit(),
            "daemon-reload; start kairos.service; restart kairos.service; show -p ActiveState --value kairos.service; "
            "stop kairos-relay.service; reset-failed kairos-relay.service; ",
        ),
        (OpenRcInit(), "kairos start; kairos restart; kairos status; --ifexists kairos-relay stop; "),
    ],
    ids=["systemd", "OpenRC"],
)
def test_the_agent_and_the_relay_are_controlled_under_their_own_service_names(
    init: Init, expected: str, calls: Path
) -> None:
    init.reload()
    init.start(afresh=False)
    init.start(afresh=True)
    init.is_running()
    init.for_relay().stop()
    assert calls.read_text() == expected


async def test_a_command_with_an_allowed_exit_code_returns_its_output() -> None:
    command = Command(("sh", "-c", "echo stopped; exit 3"), accept=(0, 3))
    assert await command.run() == command.run_blocking() == (3, "stopped\n")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (Command(("sh", "-c", "echo broken >&2; exit 3")), "failed with exit code 3: broken"),
        (Command(("false",)), "'false' failed with exit code 1: no output"),
        (Command(("/no/such/program",)), "Is /no/such/program installed"),
        (Command(("sleep", "600"), timeout=0.01), "'sleep 600' did not exit within 0 s and was killed"),
    ],
)
async def test_a_failed_command_gives_the_same_error_with_and_without_an_event_loop(
    command: Command, message: str
) -> None:
    with pytest.raises(EngineError, match=message):
        await command.run()
    with pytest.raises(ServiceError, match=message):
        command.run_blocking()
