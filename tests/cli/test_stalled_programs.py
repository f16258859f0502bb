"""Long commands go on although the API server or the bridge stalls for a while, with real agents in virtual time."""

import asyncio
import os
import signal

import pytest

from kairos_testing.lifecycle.adapter import processes
from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(900)]

STALL = 15


async def stall(machine, word):
    [pid] = [int(path.name) for path, line in processes(machine) if word in line]
    await machine.call(lambda: os.kill(pid, signal.SIGSTOP))
    await asyncio.sleep(STALL)
    await machine.call(lambda: os.kill(pid, signal.SIGCONT))


async def run_during_a_stall(lab, command, program):
    cluster = await Mirrored.form(lab, 3)
    master, owner, _ = cluster.nodes
    await cluster.add_volume("db", owner, master)
    running = asyncio.ensure_future(cluster.kairos(*command.split(), "--yes"))
    if program == "bridge":
        await asyncio.sleep(1)
        assert not running.done()
        await stall(cluster.laptop.machine, "bridge")
    else:
        await stall(master.machine, "kairos_testing.k3s")
    return await running


@pytest.mark.parametrize("program", ["API server", "bridge"])
@pytest.mark.parametrize(
    ("command", "result"),
    [("volume move db node-3", "default/db is moved to node-3"), ("node remove node-2", "node-2 is removed")],
    ids=("move", "remove"),
)
def test_a_command_completes(command, result, program):
    assert result in run(run_during_a_stall, command, program).result
