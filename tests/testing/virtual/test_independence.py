"""A run depends on nothing of the real machine, always ends, and leaves nothing behind."""

import asyncio
import datetime
import os
import platform
import queue
import random
import select
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from pathlib import Path

import pytest

from kairos_sdk.host.linux import pidfd_open
from kairos_testing.lab import LabError
from kairos_testing.virtual import run

pytestmark = pytest.mark.simulation


def observe():
    with tempfile.TemporaryDirectory() as directory:
        (file := Path(directory, "file")).touch()
        return {
            "dates": (time.ctime(), time.asctime(), datetime.datetime.utcnow().ctime()),
            "clocks": (time.perf_counter_ns(), time.clock_gettime_ns(0), time.process_time_ns(), tuple(os.times())),
            "random": (random.Random().random(), os.getrandom(8), uuid.uuid1()),
            "system": (platform.node(), platform.release(), platform.machine(), os.getgid()),
            "memory": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
            "files": (stat.filemode(file.stat().st_mode), os.stat(directory).st_size),
            "columns": shutil.get_terminal_size().columns,
        }


async def observations(lab):
    machine = await lab.add("node-1")
    return await machine.call(observe), os.environ.get("KAIROS_TOKEN"), tempfile.mkdtemp()


def test_a_run_sees_no_clock_entropy_or_setting_of_the_real_machine(runner, monkeypatch):
    first = runner.run(observations)
    for name, value in {"TZ": "Asia/Tokyo", "COLUMNS": "43", "KAIROS_TOKEN": "real"}.items():
        monkeypatch.setenv(name, value)
    before = os.umask(0o077)
    try:
        again = run(observations)
    finally:
        os.umask(before)
    assert (again.result, again.trace) == (first.result, first.trace)
    seen, _, scratch = first.result
    assert seen["dates"] == ("Fri Jan 15 08:00:00 2027",) * 3
    assert seen["system"] == ("node-1", "6.12.0", "x86_64", 0)
    assert seen["memory"] == 8_192_000_000
    assert seen["files"] == ("-rw-r--r--", 4096)
    assert scratch.startswith("/lab/")


async def a_traceback(lab, directory):
    machine = await lab.add("node-1")
    code = f"exec(compile('1 / 0', '{directory}/job.py', 'exec'))"
    return (await machine.run(sys.executable, "-c", code, check=False)).stderr


def test_the_path_of_the_clone_in_a_traceback_does_not_change_the_trace(runner):
    here, there = (runner.run(a_traceback, directory) for directory in ("/home/ci", "/src/kairos"))
    assert "/home/ci/job.py" in here.result
    assert here.trace == there.trace


def use_protected_files():
    directory = Path("/var/protected")
    directory.mkdir(0o500)
    (file := directory / "file").touch(0o400)
    file.write_text("written")
    file.chmod(0)
    return file.read_text(), stat.filemode(directory.stat().st_mode), stat.filemode(file.stat().st_mode)


async def protected_files(lab):
    machine = await lab.add("node-1")
    return await machine.call(use_protected_files)


def test_modes_are_kept_but_bind_neither_the_simulated_root_nor_the_real_user(runner, tmp_path):
    assert runner.run(protected_files, keep=tmp_path).result == ("written", "dr-x------", "----------")
    assert stat.filemode((tmp_path / "node-1/disk/var/protected").stat().st_mode) == "drwx------"
    assert stat.filemode((tmp_path / "node-1/disk/var/protected/file").stat().st_mode) == "-rw-------"


async def above_the_root(lab):
    machine = await lab.add("node-1")
    return [await machine.call(lambda path=path: os.listdir(path)) for path in ("/", "..", "/var/../..")]


def test_the_root_directory_of_a_machine_is_its_own_parent(runner):
    root, *others = runner.run(above_the_root).result
    assert others == [root, root]


async def a_simple_queue(lab):
    items = queue.SimpleQueue()
    threading.Timer(100, items.put, ["item"]).start()
    return items.get(timeout=200), round(time.monotonic())


def test_a_simple_queue_waits_in_virtual_time(runner):
    assert runner.run(a_simple_queue).result == ("item", 100)


async def waiting_forever(lab):
    await asyncio.Event().wait()


def test_a_deadlock_fails(runner):
    with pytest.raises(LabError, match="deadlock"):
        runner.run(waiting_forever)


def poll_the_clock():
    end = time.monotonic() + 1
    while time.monotonic() < end:
        pass


async def a_busy_loop(lab):
    await (await lab.add("node-1")).call(poll_the_clock)


def test_a_busy_loop_fails_with_its_stack(runner, monkeypatch):
    monkeypatch.setattr("kairos_testing.virtual.runs.MAX_STANDSTILL", 0.3)
    with pytest.raises(LabError, match=r"(?s)in poll_the_clock.*has stood still .* on node-1"):
        runner.run(a_busy_loop)


ENDLESS = """
import asyncio, os
from kairos_testing.virtual import run

async def endless(lab):
    from kairos_testing.virtual.system.files import disks, real
    print(real.getppid(), disks.directory, flush=True)
    while True:
        await asyncio.sleep(1)

if __name__ == "__main__":
    run(endless)
"""


@pytest.mark.parametrize(
    ("send", "number"), [(os.killpg, signal.SIGHUP), (os.kill, signal.SIGKILL)], ids=["closed terminal", "killed test"]
)
def test_the_simulation_ends_with_its_test_and_removes_its_disks(tmp_path, send, number):
    (script := tmp_path / "endless.py").write_text(ENDLESS)
    with subprocess.Popen([sys.executable, script], stdout=subprocess.PIPE, text=True, start_new_session=True) as test:
        worker, directory = test.stdout.readline().split()
        with open(pidfd_open(int(worker)), "rb") as ended:
            send(test.pid, number)
            has_ended = select.select([ended], [], [], 60)[0]
        if not has_ended:
            os.killpg(test.pid, signal.SIGTERM)
    assert has_ended
    assert not Path(directory).parent.exists()
