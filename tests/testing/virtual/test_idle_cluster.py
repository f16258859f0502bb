"""A cluster with an application, an image and a volume does next to nothing between its backups."""

import asyncio
import socket
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kairos_core.model import API_PORT
from kairos_core.node.replica import HOUSEKEEPING
from kairos_sdk.kubernetes.client import WATCH_SECONDS
from kairos_testing.agents import Network, launch
from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.runner import form_cluster, play_move
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.virtual import new_world

pytestmark = pytest.mark.simulation

DAY = 86400
MAX_PER_DAY = 3000

SETTLE = 30 + 2 * HOUSEKEEPING
"""Seconds in which the nodes notice that the laptop has left, and save the list of members at a random time."""


async def idle(lab, seconds):
    """Return each node's changed files, its programs, and its connections to the API server."""
    from kairos_testing.virtual.activity import Activity

    world = await new_world(lab, 1, is_verbose=False)
    await form_cluster(world)
    await membership.ensure_workers(world, 1)
    for name in ("access", "image-push", "volume-backup", "backup"):
        await play_move(world, Move(name, 1))
    await world.laptop.power_off()
    await asyncio.sleep(SETTLE)
    nodes = {host.name: Activity(host.machine) for host in world.live}
    await asyncio.sleep(seconds)  # without jumps, in which the agents' watches would time out
    return {name: (each.written(), each.programs(), each.connections()[API_PORT]) for name, each in nodes.items()}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seconds", [WATCH_SECONDS + 10, pytest.param(50 * 60, marks=pytest.mark.thorough)])
def test_an_idle_node_writes_nothing_and_rarely_starts_programs_or_connects(runner, seconds):
    nodes = runner.run(idle, seconds).result
    assert len(nodes) == 2
    for name, (written, programs, connections) in nodes.items():
        assert written == [], name
        assert programs.total() * DAY / seconds <= MAX_PER_DAY, (name, programs)
        assert connections * DAY / seconds <= MAX_PER_DAY, name


async def plant_activity(lab):
    """Return what is seen of writes that leave no new file, and of a program and a connection of the agent."""
    from kairos_testing.virtual.activity import Activity
    from kairos_testing.virtual.system.kernel import kernel

    def prepare():
        with closing(sqlite3.connect("/root/data.db")) as database:
            database.execute("create table numbers (number)")

    def write():
        Path("/etc/kairos/brief").touch()
        Path("/etc/kairos/brief").unlink()
        Path("/run/in-memory").touch()
        with closing(sqlite3.connect("/root/data.db")) as database, database:
            database.execute("insert into numbers values (1)")

    async def act():
        print("a line of the log")
        await (await asyncio.create_subprocess_exec(sys.executable, "-c", "pass")).wait()
        with socket.socket() as client:
            client.connect_ex(("127.0.0.1", 9))

    machine = await lab.add("node-1")
    await machine.call(prepare)
    await launch([machine], Network.new(1), auto={"enable": False}, vpn={"create": False})
    await asyncio.sleep(SETTLE)
    activity = Activity(machine)
    await machine.call(write)
    [loop] = [loop for each in kernel.processes.values() if "start" in each.command for loop in each.loops]
    asyncio.run_coroutine_threadsafe(act(), loop)
    await asyncio.sleep(2)
    return activity.written(), list(activity.programs().values()), dict(activity.connections())


def test_planted_writes_programs_and_connections_are_seen(runner):
    written, programs, connections = runner.run(plant_activity).result
    assert written == ["/etc/kairos", "/root", "/root/data.db", "kairos.log"]
    assert programs == [1]
    assert connections == {9: 1}
