"""A restore gives the cluster its masters back. Real agents, in virtual time."""

import asyncio
import json
import shlex
import signal

import pytest

from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

ALL = ["node-1", "node-3", "node-4"]


async def three_masters(lab):
    """Return a cluster and its backup. A growth without names would choose the worker."""
    cluster = await Mirrored.form(lab, 4)
    await cluster.kairos("cluster", "grow", "--masters=3", "node-3", "node-4", "--yes")
    return cluster, await cluster.back_up()


async def masters(cluster):
    rows = (await cluster.laptop.status())["machines"]
    ready = (each for each in rows if each["alive"] and each["engine"] == "ready")
    return sorted(each["name"] for each in ready if each["role"].startswith("master"))


async def advice(cluster):
    findings = json.loads((await cluster.laptop.machine.run("kairos", "doctor", "--json", check=False)).stdout)
    return {command for each in findings if each["code"] == "restore-unfinished" for command in each["commands"]}


async def interrupt(cluster, backup):
    words = ("kairos", "restore", backup, "--yes")
    command = await cluster.laptop.machine.start(*words, env=cluster.environment, log="restore")
    while "takes over" not in command.log.read_text():  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    await command.kill(signal.SIGKILL)


async def go_back(lab):
    cluster, backup = await three_masters(lab)
    said = await cluster.kairos("restore", backup, "--yes")
    assert "node-3 keeps its old data on disk, and rejoins as a worker. It is drained first" in said
    assert await masters(cluster) == ALL
    assert not await advice(cluster)


def test_the_masters_return():
    run(go_back)


async def go_back_with_faults(lab):
    cluster, backup = await three_masters(lab)
    await interrupt(cluster, backup)
    await asyncio.sleep(60)
    [command] = await advice(cluster)
    await cluster.kairos(*shlex.split(command)[1:], "--yes")
    assert await masters(cluster) == ALL
    assert not await advice(cluster)

    await interrupt(cluster, backup)
    await asyncio.sleep(60)
    await cluster.kairos("restore", backup, "--yes")
    assert await masters(cluster) == ALL

    await cluster.nodes[-1].machine.power_off()
    await asyncio.sleep(30)
    assert "Too few of the 3 masters are online" in await cluster.kairos("restore", backup, "--yes")
    assert await masters(cluster) == ["node-1"]
    assert not await advice(cluster)


@pytest.mark.thorough
def test_an_interrupted_restore_is_reported_until_the_masters_that_are_online_have_returned():
    run(go_back_with_faults)
