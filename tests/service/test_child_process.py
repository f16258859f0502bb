"""The supervisor without an init system, with real processes."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kairos_core import SecretStr
from kairos_core.interfaces import Exits
from kairos_sdk.service import child_process as child_module
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.definition import Home, Service
from kairos_sdk.service.installed_files import Disk

pytestmark = pytest.mark.system
HOME = Home("/var/lib/kairos/engine_example", "/etc/example")

AGENT = """
import asyncio, sys
from pathlib import Path
from kairos_sdk.service.definition import Home
from kairos_sdk.service.child_process import ChildProcess
async def agent():
    await ChildProcess(Home("/var/lib/kairos/engine_example", "/etc/example"), Path(sys.argv[1])).start("example")
    print("started", flush=True)
    await asyncio.sleep(60)
asyncio.run(agent())
"""


@pytest.fixture
async def child(tmp_path: Path) -> AsyncIterator[ChildProcess]:
    supervisor = ChildProcess(HOME, tmp_path, back_off=(0.05,))
    yield supervisor
    await supervisor.stop("example")


def _install(root: Path, supervisor: ChildProcess, script: str) -> None:
    service = Service("example", ("-c", script), {"TOKEN": SecretStr("a secret $value")})
    Disk(HOME, root).converge(supervisor.files(service, "/bin/sh"))


def _pid(root: Path) -> int:
    return int((root / "run/kairos/example.pid").read_text().split()[0])


async def _until(root: Path, words: str, times: int = 1) -> str:
    """Poll the log until it contains these words."""
    async with asyncio.timeout(10):
        while (text := _log(root)).count(words) < times:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return text


def _log(root: Path) -> str:
    file = root / "var/log/example.log"
    return file.read_text() if file.exists() else ""


async def test_a_child_service_gets_its_environment_file_and_writes_to_its_log(
    tmp_path: Path, child: ChildProcess
) -> None:
    _install(tmp_path, child, 'echo "token: $TOKEN"; exec sleep 60')
    await child.start("example")
    await _until(tmp_path, "token: a secret $value")
    assert await child.is_running("example")
    assert (tmp_path / "var/log/example.log").stat().st_mode & 0o777 == 0o600


async def test_the_service_runs_in_its_own_session(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo up; exec sleep 60")
    await child.start("example")
    await _until(tmp_path, "up")
    assert os.getsid(_pid(tmp_path)) == _pid(tmp_path)


async def test_a_service_that_exits_is_restarted(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo came and went")
    await child.start("example")
    await _until(tmp_path, "came and went", times=3)


async def test_starting_twice_runs_one_process(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo up; exec sleep 60")
    await child.start("example")
    log = await _until(tmp_path, "up")
    await child.start("example")
    assert log.count("--- Kairos starts") == 1
    assert _log(tmp_path) == log


async def test_stop_terminates_the_service_without_a_restart(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo up; exec sleep 60")
    await child.start("example")
    await _until(tmp_path, "up")
    pid = _pid(tmp_path)
    assert not await child.is_stopped("example")
    await child.stop("example")
    assert not await child.is_running("example")
    assert await child.is_stopped("example"), "on purpose"
    assert not _exists(pid)
    await child.stop("example")


async def test_the_next_agent_adopts_a_service_that_survived_a_killed_agent(
    tmp_path: Path, child: ChildProcess
) -> None:
    _install(tmp_path, child, "echo up; exec sleep 60")
    agent = await asyncio.create_subprocess_exec(
        sys.executable, "-c", AGENT, str(tmp_path), stdout=asyncio.subprocess.PIPE
    )
    assert agent.stdout
    assert await agent.stdout.readline() == b"started\n"
    await _until(tmp_path, "up")
    agent.kill()
    await agent.wait()
    pid = _pid(tmp_path)
    assert await child.is_running("example")
    await child.start("example")
    assert _pid(tmp_path) == pid
    # An adopted process is supervised like a child: it is restarted when it dies.
    os.kill(pid, signal.SIGKILL)
    await _until(tmp_path, "up", times=2)
    assert _pid(tmp_path) != pid


async def test_two_supervisors_share_one_process_and_either_can_stop_it(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo up; exec sleep 60")
    other = ChildProcess(HOME, tmp_path, back_off=(0.05,))
    await child.start("example")
    await _until(tmp_path, "up")
    await other.start("example")
    await other.restart("example")
    await _until(tmp_path, "up", times=2)
    await asyncio.sleep(0.3)  # several times the back-off of the one that did not restart it
    assert _log(tmp_path).count("--- Kairos starts") == 2
    await other.stop("example")
    await asyncio.sleep(0.3)
    assert not await child.is_running("example")
    assert _log(tmp_path).count("--- Kairos starts") == 2


async def test_a_service_that_another_supervisor_is_starting_is_not_started_twice(
    tmp_path: Path, child: ChildProcess
) -> None:
    _install(tmp_path, child, "echo begins; exec sleep 60")
    await child.start("example")
    await _until(tmp_path, "begins")
    file, other = tmp_path / "run/kairos/example.pid", ChildProcess(HOME, tmp_path)
    await other.stop("example")
    file.touch()  # as a start does, before the process writes its pid
    await asyncio.sleep(0.5)
    assert _log(tmp_path).count("begins") == 1
    file.unlink()
    await other.start("example")
    await _until(tmp_path, "begins", 2)
    await asyncio.sleep(0.3)
    assert _log(tmp_path).count("begins") == 2


async def test_two_supervisors_that_notice_a_crash_together_start_one_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    both, gate = [ChildProcess(HOME, tmp_path, back_off=(0,)) for _ in range(2)], tmp_path / "gate"
    _install(tmp_path, both[0], "echo up; exec sleep 60")
    try:
        for each in both:
            await each.start("example")
            await _until(tmp_path, "up")
        await asyncio.sleep(0)  # both watch the process now, and so wake in one turn of the event loop
        held = f"until [ -e {gate} ]; do sleep 0.01; done; {child_module._WRAPPER}"
        monkeypatch.setattr(child_module, "_WRAPPER", held)  # the new process writes its pid only after that turn
        os.kill(_pid(tmp_path), signal.SIGKILL)
        await _until(tmp_path, "--- Kairos starts", times=2)
        gate.touch()
        assert (await _until(tmp_path, "up", times=2)).count("--- Kairos starts") == 2
    finally:
        await asyncio.gather(*(each.stop("example") for each in both))


async def test_a_service_can_be_stopped_while_another_supervisor_is_starting_it(tmp_path: Path) -> None:
    one, other = ChildProcess(HOME, tmp_path, back_off=(0,)), ChildProcess(HOME, tmp_path)
    _install(tmp_path, one, "echo up; exec sleep 60")
    try:
        await one.start("example")
        await _until(tmp_path, "up")
        await other.stop("example")
        (tmp_path / "run/kairos/example.pid").touch()  # as a start does, before the process writes its pid
        for _ in range(10):  # event loop iterations, so that the watcher starts waiting for the pid
            await asyncio.sleep(0)
        await other.stop("example")
        await asyncio.wait([one._watchers["example"]], timeout=10)
        assert await one.is_stopped("example")
        assert _log(tmp_path).count("--- Kairos starts") == 1
    finally:
        await one.stop("example")


async def test_a_reused_pid_is_not_mistaken_for_the_service(tmp_path: Path, child: ChildProcess) -> None:
    (tmp_path / "run/kairos").mkdir(parents=True)
    own = Path("/proc/self/stat").read_text()
    fields = own.split()
    fields[21] = "12345"  # another start time than ours
    (tmp_path / "run/kairos/example.pid").write_text(" ".join(fields))
    assert not await child.is_running("example")


@pytest.mark.parametrize("text", ["", "no number", "1 (", "1 (a) S 0", "\x00" * 20])
async def test_a_service_with_a_damaged_pid_file_counts_as_not_running(
    tmp_path: Path, child: ChildProcess, text: str
) -> None:
    (tmp_path / "run/kairos").mkdir(parents=True)
    (tmp_path / "run/kairos/example.pid").write_text(text)
    assert not await child.is_running("example")


def _exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


async def test_a_kill_counts_as_an_exit_and_a_restart_does_not(tmp_path: Path, child: ChildProcess) -> None:
    _install(tmp_path, child, "echo running; exec sleep 60")
    await child.start("example")
    await _until(tmp_path, "running")
    os.kill(_pid(tmp_path), signal.SIGKILL)
    await _until(tmp_path, "running", 2)
    assert await child.exits("example") == Exits(1, -signal.SIGKILL)
    await child.restart("example")
    assert await child.exits("example") == Exits()
