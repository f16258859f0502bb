"""A pause of the API ends when its command does, and no write is lost. Real agents, in virtual time."""

import asyncio
import os
import signal

import pytest
from kairos_fleet.pause_lease import DURATION

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.fleets import LabFleet
from kairos_testing.volumes import fake_kubectl
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]


async def form(lab, has_key):
    """Return a master, a worker, and the cluster. Without an operator key, commands run on the worker."""
    if has_key:
        cluster = await LabFleet.create(lab)
    else:
        install_engine(lab)
        cluster = LabFleet(lab, None, Network.new(1))
    for name in ("old", "new"):
        node = Agent(await lab.add(name))
        node.configure(cluster.network.cloud_config())
        await node.start()
        await until([node], lambda seen: seen[0]["me"]["engine"] == "ready", 300, "ready")
        cluster.nodes.append(node)
    cluster.laptop = cluster.laptop or cluster.nodes[1]
    await asyncio.sleep(10)
    return *cluster.nodes, cluster


async def move_until(cluster, line, log):
    words = ("kairos", "cluster", "move-master", "new", "--yes")
    command = await cluster.laptop.machine.start(*words, env=cluster.environment, log=log)
    while line not in command.log.read_text():  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return command


async def state(node):
    me = (await node.status())["me"]
    return me["role"], me["engine"]


async def close_the_lid(lab, has_key):
    old, new, cluster = await form(lab, has_key)
    command = await move_until(cluster, "Preparing the backup", "asleep")
    os.kill(await command.pid(), signal.SIGSTOP)
    await asyncio.sleep(DURATION - 30)
    assert await state(old) == ("master", "stopped")
    await asyncio.sleep(60)
    assert await state(old) == ("master", "ready")
    await fake_kubectl(old.machine, "create", "namespace", "after-the-expiry")

    os.kill(await command.pid(), signal.SIGCONT)
    await asyncio.sleep(30)
    assert "the pause of the API has expired" in command.log.read_text()
    assert await state(old) == ("master", "ready")

    await cluster.kairos("cluster", "move-master", "new", "--yes")
    assert "after-the-expiry" in await fake_kubectl(new.machine, "get", "namespaces")


@pytest.mark.parametrize("has_key", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_a_command_that_wakes_up_after_its_pause_has_expired_loses_no_write(has_key):
    run(close_the_lid, has_key)


async def move_slowly(lab):
    _, new, cluster = await form(lab, has_key=True)
    command = await move_until(cluster, "The API is paused", "slow")
    new.machine.set_fsync_time(DURATION / 3)
    await asyncio.sleep(DURATION + 20)
    assert "takes over" not in command.log.read_text()
    new.machine.set_fsync_time(0)
    await asyncio.sleep(DURATION)
    assert await state(new) == ("master", "ready"), command.log.read_text()


@pytest.mark.thorough
def test_a_running_command_renews_its_pause():
    run(move_slowly)
