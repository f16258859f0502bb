"""Slow disks in virtual time, and the check that no event loop waits for one."""

import asyncio
import os
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import LabError

pytestmark = pytest.mark.simulation


def time_of_syncs():
    start = time.monotonic()
    with open("/root/file", "wb") as file:
        os.fsync(file)
        os.fdatasync(file)
    os.sync()
    return round(time.monotonic() - start)


async def slow_and_fast(lab):
    slow = await lab.add("slow")
    fast = await lab.add("fast")
    slow.set_fsync_time(3)
    await slow.power_off()
    await slow.power_on()
    return await slow.call(time_of_syncs), await fast.call(time_of_syncs)


def test_each_fsync_takes_the_time_of_its_machine_even_after_a_power_cut(runner):
    assert runner.run(slow_and_fast).result == (9, 0)


def commit(pragmas=""):
    with closing(sqlite3.connect("/root/db")) as database:
        database.executescript(f"{pragmas}; create table if not exists numbers (n)")
        start = time.monotonic()
        with database:
            database.execute("insert into numbers values (1)")
        return round(time.monotonic() - start)


WAL = "pragma journal_mode = wal; pragma synchronous = normal"


async def commits(lab):
    machine = await lab.add("slow")
    machine.set_fsync_time(3)
    return [await machine.call(lambda: commit(each)) for each in ("", "pragma synchronous = off", WAL)]  # noqa: B023


def test_a_commit_in_sqlite_takes_time_only_if_it_syncs(runner):
    assert runner.run(commits).result == [3, 0, 0]


async def syncs_and_hides_errors():
    with suppress(BaseException):
        os.sync()


async def syncs_in_a_callback():
    asyncio.get_running_loop().call_soon(time_of_syncs)
    await asyncio.sleep(1)


async def commits_with_a_log():
    commit(WAL)


async def waits_for_a_result():
    ThreadPoolExecutor(1).submit(os.sync).result()


async def waits_for_a_lock():
    lock = threading.Lock()

    def write():
        with lock:
            os.sync()

    threading.Thread(target=write).start()
    await asyncio.sleep(1)
    lock.acquire()


async def syncs_in_a_thread():
    await asyncio.to_thread(time_of_syncs)
    await asyncio.to_thread(commit)


async def on_a_loop(lab, name):
    machine = await lab.add("node-1")
    machine.set_fsync_time(3 if name == "waits_for_a_lock" else 0)
    await machine.call(lambda: asyncio.run(globals()[name]()))


@pytest.mark.parametrize(
    ("name", "caller"),
    [
        ("syncs_and_hides_errors", "syncs_and_hides_errors"),
        ("syncs_in_a_callback", "time_of_syncs"),
        ("commits_with_a_log", "commits_with_a_log"),
        ("waits_for_a_result", "waits_for_a_result"),
        ("waits_for_a_lock", "waits_for_a_lock"),
    ],
)
def test_a_run_fails_if_an_event_loop_waits_for_the_disk(runner, name, caller):
    with pytest.raises(LabError, match=rf'(?s)test_fsync.py", line \d+, in {caller}\n.*loop on node-1 waits for fsync'):
        runner.run(on_a_loop, name)


def test_a_thread_may_wait_for_the_disk(runner):
    runner.run(on_a_loop, "syncs_in_a_thread")


async def agent_without_threads(lab):
    async def on_the_loop(function, *arguments, **keywords):
        return function(*arguments, **keywords)

    for name, module in list(sys.modules.items()):
        if name.startswith("kairos_core.") and "finish_in_thread" in vars(module):
            module.finish_in_thread = on_the_loop
    install_engine(lab)
    agents = await launch([await lab.add("node-1")], Network.new(1))
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a cluster")


def test_a_run_fails_if_the_agent_saves_its_state_on_the_loop(runner):
    with pytest.raises(LabError, match=r"(?s)kairos_core/.*loop on node-1 waits for fsync"):
        runner.run(agent_without_threads)
