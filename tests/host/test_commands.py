"""The calls of systemctl and rc-service, for engines and for the agent, and the error when a program fails."""

from __future__ import annotations

from pathlib import Path

import pytest

from kairos_core import Home, Supervisor
from kairos_core.errors import EngineError, ServiceError
from kairos_core.host.commands import Command
from kairos_core.install.init_system import Init, OpenRcInit, SystemdInit
from kairos_core.service.openrc import OpenRc
from kairos_core.service.systemd import Systemd


@pytest.fixture
def calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the file in which stand-ins note their arguments; no real init system is in PATH."""
    for name in ("systemctl", "rc-service", "rc-update"):
        (tmp_path / name).write_text(f"#!/bin/sh\nprintf '%s; ' \"$*\" >> {tmp_path}/calls\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path / "calls"


@pytest.mark.parametrize(
    ("supervisor", "told"),
    [
        (
            Systemd(),
            "daemon-reload; enable a.service; start --no-block a.service; "
            "daemon-reload; enable a.service; reset-failed a.service; restart --no-block a.service; "
            "show -p SubState --value a.service; stop a.service; disable a.service; ",
        ),
        (
            OpenRc(Home("/state", "/settings")),
            "add a default; a start; add a default; a restart; a status; --ifexists a stop; delete a default; ",
        ),
    ],
    ids=["systemd", "OpenRC"],
)
async def test_the_service_of_an_engine_is_enabled_until_it_stops(
    supervisor: Supervisor, told: str, calls: Path
) -> None:
    for step in (supervisor.start, supervisor.restart, supervisor.is_running, supervisor.stop):
        await step("a")
    assert calls.read_text() == told


@pytest.mark.parametrize(
    ("init", "told"),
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
def test_agent_and_relay_are_waited_for_under_their_own_names(init: Init, told: str, calls: Path) -> None:
    init.reload()
    init.start(afresh=False)
    init.start(afresh=True)
    init.is_running()
    init.for_relay().stop()
    assert calls.read_text() == told


async def test_an_accepted_exit_code_is_returned_with_the_output() -> None:
    command = Command(("sh", "-c", "echo stopped; exit 3"), accept=(0, 3))
    assert await command.run() == command.run_blocking() == (3, "stopped\n")


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (Command(("sh", "-c", "echo broken >&2; exit 3")), "failed with exit code 3: broken"),
        (Command(("false",)), "'false' failed with exit code 1: it said nothing"),
        (Command(("/no/such/program",)), "Is /no/such/program installed"),
        (Command(("sleep", "600"), timeout=0.01), "'sleep 600' did not end within 0 s, and was killed"),
    ],
)
async def test_a_failure_has_the_same_words_with_and_without_an_event_loop(command: Command, message: str) -> None:
    with pytest.raises(EngineError, match=message):
        await command.run()
    with pytest.raises(ServiceError, match=message):
        command.run_blocking()
