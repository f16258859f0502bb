"""`scripts/reaper.py`, under which `./run test` runs all tests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

REAPER = Path(__file__).parents[1] / "scripts/reaper.py"


def reap(script: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a shell script under the reaper."""
    command = [sys.executable, str(REAPER), "sh", "-c", script]
    return subprocess.run(command, env={**os.environ, **environment}, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("code", [0, 5])
def test_the_reaper_returns_the_commands_exit_code(code: int) -> None:
    done = reap(f"exit {code}")
    assert (done.returncode, done.stderr) == (code, "")


def test_a_command_killed_by_a_signal_gives_the_exit_code_that_a_shell_would() -> None:
    assert reap("kill -TERM $$").returncode == 128 + 15


def test_a_command_in_a_background_job_can_be_interrupted() -> None:
    assert reap(f"'{sys.executable}' '{REAPER}' sh -c 'kill -INT $$' & wait $!").returncode == 128 + 2


def test_a_process_that_exits_shortly_after_the_command_is_not_reported() -> None:
    assert reap("sleep 0.2 >/dev/null 2>&1 &").returncode == 0


def test_a_leftover_daemon_is_killed_and_reported_with_the_test_that_started_it() -> None:
    daemon = "setsid sh -c 'echo $$; exec sleep 600 2>/dev/null' & sleep 0.5"
    done = reap(daemon, PYTEST_CURRENT_TEST="tests/test_a.py::test_b (call)")
    assert done.returncode == 1
    pid = int(done.stdout)
    assert done.stderr == f"left behind: process {pid}, sleep 600, of tests/test_a.py::test_b (call)\n"
    assert not Path(f"/proc/{pid}").exists()


def test_ctrl_c_reaches_a_test_worker_that_runs_in_its_own_session() -> None:
    heeded = "import signal; signal.signal(2, signal.default_int_handler)"  # background jobs inherit it as ignored
    worker = f"{heeded}; import os, time; os.setsid(); print('ready'); time.sleep(60)"
    program = f"import subprocess, sys; subprocess.run([sys.executable, '-uc', {worker!r}])"
    command = [sys.executable, str(REAPER), sys.executable, "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as reaper:
        assert reaper.stdout is not None
        assert reaper.stdout.readline() == "ready\n"
        reaper.send_signal(signal.SIGINT)
        assert "KeyboardInterrupt" in reaper.communicate(timeout=30)[1]
