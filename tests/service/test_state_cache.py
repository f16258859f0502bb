"""The supervisors start the init system's program only when a service may have changed."""

import os
import subprocess

import pytest

from kairos_core.interfaces import Exits
from kairos_sdk.service import state_cache
from kairos_sdk.service.definition import Home
from kairos_sdk.service.openrc import OpenRc
from kairos_sdk.service.systemd import Systemd


@pytest.fixture
def process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        yield child


@pytest.fixture
def answer(tmp_path, monkeypatch):
    """Return a function that sets the script of `systemctl` and `rc-service`."""
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    def write(script):
        for name in ("systemctl", "rc-service"):
            (tmp_path / name).write_text(f"#!/bin/sh\necho >> {tmp_path}/calls\n{script}\n")
            (tmp_path / name).chmod(0o755)

    return write


def calls(root):
    return len((root / "calls").read_text())


def create(path, text=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def unit(active, sub, pid=0, enabled="enabled"):
    return f"printf '%s\\n' ActiveState={active} SubState={sub} MainPID={pid} UnitFileState={enabled}"


async def state(supervisor):
    return await supervisor.is_running("example"), await supervisor.is_stopped("example")


async def test_systemd_is_asked_again_when_the_main_process_exits(tmp_path, answer, process):
    systemd = Systemd(tmp_path)
    answer(unit("active", "running", process.pid))
    assert await state(systemd) == await state(systemd) == (True, False)
    assert calls(tmp_path) == 1
    answer(unit("activating", "auto-restart"))
    process.kill()
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # it stays a zombie
    assert await state(systemd) == (False, False)


async def test_a_unit_that_is_disabled_while_it_runs_counts_as_stopped(tmp_path, answer, process):
    systemd = Systemd(tmp_path)
    link = create(tmp_path / "etc/systemd/system/multi-user.target.wants/example.service")
    answer(unit("active", "running", process.pid))
    assert await state(systemd) == (True, False)
    answer(unit("active", "running", process.pid, "disabled"))
    link.unlink()
    assert await state(systemd) == (True, True)


async def test_systemd_is_asked_about_a_stopped_unit_when_it_starts_a_unit(tmp_path, answer, process):
    systemd = Systemd(tmp_path)
    invocations = create(tmp_path / "run/systemd/units/invocation:other.service").parent
    os.utime(invocations, (0, 0))
    answer(unit("inactive", "dead"))
    assert await state(systemd) == await state(systemd) == (False, True)
    assert calls(tmp_path) == 1
    answer(unit("active", "running", process.pid))
    create(invocations / "invocation:example.service")
    assert await state(systemd) == (True, False)


async def test_a_queued_start_is_noticed_and_so_is_its_cancellation(tmp_path, answer):
    systemd = Systemd(tmp_path)
    create(tmp_path / "run/systemd/units/invocation:other.service")
    answer(unit("inactive", "dead") + " Job=")
    assert await state(systemd) == (False, True)
    answer(unit("inactive", "dead") + " Job=217")
    await systemd.start("example")
    assert await state(systemd) == (True, False)
    answer(unit("inactive", "dead") + " Job=")
    assert await state(systemd) == (False, True)


async def test_an_old_answer_is_not_used(tmp_path, answer, process, monkeypatch):
    monkeypatch.setattr(state_cache, "MAX_AGE", 0)
    answer(unit("active", "running", process.pid))
    await state(Systemd(tmp_path))
    assert calls(tmp_path) == 2


@pytest.mark.parametrize("file", ["run/example.pid", "run/openrc/options/example/child_pid"])
async def test_openrc_is_asked_again_after_a_start_and_after_an_exit(tmp_path, answer, process, file):
    openrc = OpenRc(Home("/var/lib/kairos/engine_example", "/etc/example"), tmp_path)
    create(tmp_path / "run/openrc/started/other")
    answer("exit 3")
    assert await state(openrc) == await state(openrc) == (False, True)
    answer("exit 0")
    create(tmp_path / "run/openrc/started/example")
    create(tmp_path / "run/example.pid", f"{os.getpid()}\n")
    create(tmp_path / file, f"{process.pid}\n")
    assert await state(openrc) == await state(openrc) == (True, False)
    assert calls(tmp_path) == 2
    answer("exit 32")
    process.kill()
    process.wait()
    assert await state(openrc) == (False, False)


async def test_systemd_keeps_the_status_of_an_exit_only_for_the_restart_that_follows_it(tmp_path, answer):
    systemd = Systemd(tmp_path)
    answer(unit("activating", "auto-restart") + " NRestarts=0 ExecMainCode=2 ExecMainStatus=9")
    assert await systemd.exits("example") == Exits(0)
    for count, status in ((1, -9), (2, None), (0, None), (1, None)):
        answer(unit("active", "running") + f" NRestarts={count} ExecMainCode=0 ExecMainStatus=0")
        assert await systemd.exits("example") == Exits(count, status)


@pytest.mark.parametrize("queued", ["auto-restart", "auto-restart-queued"])
async def test_an_exit_keeps_its_status_if_systemd_is_asked_while_the_restart_is_queued(tmp_path, answer, queued):
    systemd = Systemd(tmp_path)
    answer(unit("activating", queued) + " NRestarts=1 Job=70 ExecMainCode=2 ExecMainStatus=9")
    assert not await systemd.is_running("example")
    answer(unit("active", "running") + " NRestarts=1 ExecMainCode=0 ExecMainStatus=0")
    assert await systemd.exits("example") == Exits(1, -9)


async def test_under_openrc_a_new_child_of_the_same_supervisor_is_an_exit(tmp_path, process):
    openrc = OpenRc(Home("/var/lib/kairos/engine_example", "/etc/example"), tmp_path)
    one, other = os.getpid(), process.pid
    for supervisor, child, count in ((one, one, 0), (one, "", 0), (one, other, 1), (one, other, 1), (other, one, 0)):
        create(tmp_path / "run/example.pid", f"{supervisor}\n")
        create(tmp_path / "run/openrc/options/example/child_pid", f"{child}\n")
        assert await openrc.exits("example") == Exits(count)
