"""Virtual time, the faults of simulated machines, and the plugins that run on them."""

import asyncio
import errno
import os
import pickle
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import LabError
from kairos_testing.transports import TRANSPORT_CHECKS, check_a_sender_waits_for_its_reader
from kairos_testing.virtual import VirtualRunner, run

pytestmark = pytest.mark.simulation

DAY = 86400
PORT = 5000

COUNT = "import itertools, time\nfor n in itertools.count(): print(n, flush=True); time.sleep(1)"


def clocks():
    return time.time(), time.monotonic(), time.clock_gettime(time.CLOCK_BOOTTIME)


async def advance_of_clocks(lab, fault):
    """Return the seconds by which a fault of 100 s advances each clock, and the turns of a loop of 1 s."""
    machine = await lab.add("node-1")
    counter = await machine.start(sys.executable, "-c", COUNT)
    await asyncio.sleep(0.5)
    before = await machine.call(clocks)
    if fault == "skip":
        await lab.skip(100)
    elif fault == "wrong clock":
        machine.set_clock_error(100)
    else:
        await (machine.freeze() if fault == "freeze" else machine.suspend())
        await asyncio.sleep(100)
        await machine.resume()
    await asyncio.sleep(0.01)
    after = await machine.call(clocks)
    return [round(new - old) for old, new in zip(before, after, strict=True)], int(counter.last_lines(1))


@pytest.mark.parametrize(
    ("fault", "seconds", "turns"),
    [
        ("skip", [100, 100, 100], 1),
        ("freeze", [100, 100, 100], 1),
        ("suspend", [100, 0, 100], 0),
        ("wrong clock", [100, 0, 0], 0),
    ],
)
def test_each_fault_moves_the_right_clocks(runner, fault, seconds, turns):
    assert runner.run(advance_of_clocks, fault).result == (seconds, turns)


async def connection_attempts(lab):
    client = await lab.add("client")
    server = await lab.add("server")
    code = f"import socket, time; listener = socket.create_server(('', {PORT})); time.sleep(999)"
    await server.start(sys.executable, "-c", code)
    await asyncio.sleep(1)

    async def attempt():
        try:
            await client.call(lambda: socket.create_connection((server.ipv4, PORT), timeout=10).close())
        except OSError as error:
            return type(error).__name__ if error.errno is None else errno.errorcode[error.errno]
        return "connected"

    results = [await attempt()]
    for change in (lambda: lab.partition([client], [server]), lab.heal, server.power_off, server.power_on):
        await change()
        results.append(await attempt())
    return results


def test_partitions_and_power_cuts_break_connections_as_on_a_lan(runner):
    expected = ["connected", "TimeoutError", "connected", "EHOSTUNREACH", "ECONNREFUSED"]
    assert runner.run(connection_attempts).result == expected


async def disks(lab):
    one = await lab.add("one")
    two = await lab.add("two")
    for name in ("/var/lib/kairos/kept", "/run/lost"):
        await one.call(Path(name).touch)
    assert not await two.call(Path("/var/lib/kairos/kept").exists)
    await one.power_off()
    await one.power_on()
    assert [one.path(name).exists() for name in ("/var/lib/kairos/kept", "/run/lost")] == [True, False]
    state = one.file_system("/var/lib/kairos")
    await state.fill()
    with pytest.raises(OSError, match="No space left on device: '/var/lib/kairos/new'"):
        await one.call(Path("/var/lib/kairos/new").touch)
    await one.call(Path("/run/new").touch)
    await state.free()
    await one.call(Path("/var/lib/kairos/new").touch)


def test_each_machine_has_a_disk_that_survives_a_power_cut_and_can_be_full(runner):
    runner.run(disks)


async def escapes(lab, real_file):
    machine = await lab.add("node-1")
    assert not await machine.call(real_file.exists)
    for escape in (lambda: subprocess.Popen(["true"]), lambda: os.system("true"), socket.SocketType):
        with pytest.raises(FileNotFoundError, match="is not simulated"):
            await machine.call(escape)


def test_a_machine_reaches_no_real_file_process_or_socket(runner, tmp_path):
    runner.run(escapes, tmp_path)


async def two_agents(lab):
    install_engine(lab)
    agents = await launch([await lab.add("node-1"), await lab.add("node-2")], Network.new(2))
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 60, "a cluster")
    return [each["me"]["peer"] for each in seen]


def test_another_seed_gives_other_keys_and_another_trace(runner):
    first, again, other = (runner.run(two_agents, seed=seed) for seed in (1, 1, 2))
    assert (first.result, first.trace, first.seconds) == (again.result, again.trace, again.seconds)
    assert first.result != other.result
    assert first.trace != other.trace


async def failing(lab):
    (await lab.add("node-1")).path("/var/log/evidence").write_text("kept")
    assert lab.machines == [], "a message"


async def crashing(lab):
    os._exit(3)


def test_a_failure_has_its_traceback_and_its_disks_and_leaves_the_runner_usable(runner, tmp_path):
    with pytest.raises(LabError, match=r"(?s)failing has failed with the seed 5.*AssertionError: a message"):
        runner.run(failing, seed=5, keep=tmp_path)
    assert (tmp_path / "node-1/disk/var/log/evidence").read_text() == "kept"
    with pytest.raises(LabError, match="its process has exited with 3"):
        runner.run(crashing)
    runner.run(disks)


def test_an_untested_python_is_refused(monkeypatch):
    monkeypatch.setattr("kairos_testing.virtual.runs.TESTED_PYTHONS", ((3, 99),))
    with pytest.raises(LabError, match=r"was not tested with Python .* Use one of: 3\.99"), VirtualRunner():
        pass


async def transport_check(lab, check):
    from kairos_testing.virtual.transport import PlainSettings, PlainTransport

    machine = await lab.add("node-1")
    await machine.call(lambda: asyncio.run(check(lambda: PlainTransport(PlainSettings(port=0)))))


# Simulated sockets have buffers without a limit, so no sender waits.
@pytest.mark.parametrize(
    "check", [each for each in TRANSPORT_CHECKS if each is not check_a_sender_waits_for_its_reader]
)
def test_the_transport_of_simulated_machines_conforms(runner, check):
    runner.run(transport_check, check)


DAILY_JOB = """
import asyncio, time
from kairos_core import Job, hookimpl

class Daily(Job):
    async def run(self, host):
        while True:
            await asyncio.sleep(86400)
            with open(host.state_directory / "days", "a") as file:
                print(time.strftime("%Y-%m-%d"), file=file)

@hookimpl
def register_job(register):
    register("daily", Daily)
"""


async def a_week(lab):
    install_engine(lab)
    machine = await lab.add("node-1")
    agents = await launch([machine], Network.new(1))
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a cluster")
    await lab.pass_time(7.5 * DAY, jump=DAY / 2)
    return machine.path("/var/lib/kairos/days").read_text().split()


def test_the_job_of_an_installed_plugin_runs_for_a_week(tmp_path, monkeypatch):
    (tmp_path / "daily_job.py").write_text(DAILY_JOB)
    (distribution := tmp_path / "daily_job-1.dist-info").mkdir()
    (distribution / "METADATA").write_text("Name: daily-job\nVersion: 1\n")
    (distribution / "entry_points.txt").write_text("[kairos.plugins]\ndaily = daily_job\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert run(a_week).result == [f"2027-01-{day}" for day in range(16, 23)]


async def echo(lab, word):
    return word


def test_the_scenario_after_an_interrupted_one_gets_its_own_answer(runner, monkeypatch):
    def press_ctrl_c(_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(pickle, "load", press_ctrl_c)
        with pytest.raises(KeyboardInterrupt):
            runner.run(echo, "first")
    assert runner.run(echo, "second").result == "second"


def test_the_scenario_after_the_end_of_the_worker_gets_a_new_worker(runner):
    runner.run(echo, "first")
    runner._worker.terminate()
    runner._worker.wait()
    with pytest.raises(LabError, match="the simulation has exited with 1"):
        runner.run(echo, "second")
    assert runner.run(echo, "third").result == "third"
