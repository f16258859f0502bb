"""A restore keeps the cluster's masters. Real agents, in virtual time."""

import asyncio
import json
import signal

import pytest

from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

ALL = ["node-1", "node-3", "node-4"]


async def three_masters(lab):
    """Return a cluster and its backup. A growth without names would choose the worker."""
    cluster = await Mirrored.form(lab, 4)
    said = await cluster.kairos("cluster", "grow", "--masters=3", "node-3", "node-4", "--yes")
    assert "SQLite datastore is converted" in said
    return cluster, await cluster.back_up()


async def masters(cluster):
    rows = (await cluster.laptop.status())["machines"]
    ready = (each for each in rows if each["alive"] and each["engine"] == "ready")
    return sorted(each["name"] for each in ready if each["role"].startswith("master"))


async def node_uids(cluster):
    listed = await cluster.nodes[0].machine.run("k3s", "kubectl", "get", "nodes", "-o", "json")
    return {each["metadata"]["name"]: each["metadata"]["uid"] for each in json.loads(listed.stdout)["items"]}


def set_aside(node):
    copies = sorted(node.machine.path("/var/lib/rancher/k3s").glob("server*.until-*"))
    return [[each.name for each in copy.iterdir()] for copy in copies]


async def go_back(lab):
    cluster, backup = await three_masters(lab)
    nodes = await node_uids(cluster)
    for _ in range(3):
        generation = (await cluster.laptop.status())["generation"]
        said = await cluster.kairos("restore", backup, "--yes")
        assert "node-3 keeps its old data on disk, and remains a master." in said
        assert "The applications answer." in said
        assert "SQLite" not in said
        assert await masters(cluster) == ALL
        assert (await cluster.laptop.status())["generation"] == generation + 1
        assert await node_uids(cluster) == nodes
    await asyncio.sleep(30)
    for node in (each for each in cluster.nodes if each.name in ALL):
        assert set_aside(node) == [["set-aside.age"]] * 2, "the day's first copy and the newest one stay"


def test_the_masters_keep_their_nodes_and_their_old_data_is_encrypted_and_does_not_pile_up():
    run(go_back)


async def go_back_with_faults(lab):
    cluster, backup = await three_masters(lab)
    words = ("kairos", "restore", backup, "--yes")
    command = await cluster.laptop.machine.start(*words, env=cluster.environment, log="restore")
    while "takes over" not in command.log.read_text():  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    await command.kill(signal.SIGKILL)
    await asyncio.sleep(60)
    assert await masters(cluster) == ALL

    await cluster.nodes[-1].machine.power_off()
    await asyncio.sleep(30)
    said = await cluster.kairos("restore", backup, "--yes")
    assert "too few of the 3 masters are online" in said
    assert "Its pods start elsewhere, so make sure that it is off" in said
    assert await masters(cluster) == ["node-1"]
    assert "SQLite" not in await cluster.kairos("cluster", "grow", "--masters=3", "--yes")


@pytest.mark.thorough
def test_a_restore_needs_no_command_after_its_order_and_continues_with_one_master_if_another_is_off():
    run(go_back_with_faults)
