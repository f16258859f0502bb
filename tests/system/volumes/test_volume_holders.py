"""Holders keep two copies of each backup by themselves, also those that 0.3.0 has taken."""

import asyncio
import json
import re
import shutil
import signal
from pathlib import Path

import pytest

from bench.idling.commits import install_commit
from kairos_testing.agents import Agent
from kairos_testing.fleets import KEY_FILE
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.volumes import fetch_restic
from tests.system.volumes.test_volumes import TIMEOUT, Cluster, directory_of

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

RELEASE = "672f4b32"


async def until_held(cluster, name, ids, holders):
    """Wait until at least these machines hold each of some backups."""

    async def check():
        held = {each["id"]: set(each["holders"]) for each in await cluster.backups(name)}
        if not all(held.get(each, set()) >= {agent.name for agent in holders} for each in ids):
            raise LabError(f"the holders of {name} are {held}")

    await eventually(check, TIMEOUT)


async def until_status(agent, words, *, is_shown):
    async def check():
        status = await agent.machine.run("kairos", "status", check=False)
        if (words in " ".join(status.stdout.split())) is not is_shown:
            raise LabError(f"the status is {status.stdout}")

    await eventually(check, TIMEOUT)


@pytest.mark.thorough
async def test_backups_outlast_a_restore_onto_their_holder_and_the_removal_of_all_their_holders(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    master, owner = cluster.nodes
    await cluster.add_volume("db", owner, "first")
    ids = [(await cluster.back_up("db"))["id"] for _ in range(2)]

    await cluster.lose(owner)
    await cluster.restore("db", "--to", master.name)
    await until_status(master, "only on its own machine", is_shown=True)
    third = await cluster.join("node-3")
    await until_held(cluster, "db", ids, [third])
    await until_status(master, "only on its own machine", is_shown=False)
    await cluster.kairos("node", "remove", owner.name, "--yes", "--timeout", "150s")

    await cluster.until_ready()
    await cluster.add_volume("new", master, "second")
    only_there = await cluster.back_up("new")
    assert only_there["holders"] == [third.name]
    plan = await cluster.kairos("node", "remove", third.name, "--dry-run")
    assert re.search("get copies of the backups that it holds: .*default/new", plan)
    await third.machine.run("kairos", "leave", timeout=TIMEOUT)
    cluster.nodes.remove(third)
    await until_held(cluster, "new", [only_there["id"]], [master])

    last = await cluster.join("node-4")
    await cluster.until_ready()
    await until_held(cluster, "db", ids, [last])
    await cluster.add_volume("lost", master, "third")
    await cluster.back_up("lost")
    await cluster.lose(last)
    assert re.search("LOST.*default/lost", await cluster.kairos("node", "remove", last.name, "--dry-run"))


async def start_agent(cluster, number, program):
    agent = Agent(cluster.nodes[number].machine, program)
    cluster.nodes[number] = agent
    await agent.start()
    return agent


async def form_released_cluster(lab, released):
    """Return a cluster of three nodes that run the released program."""
    cluster = await Cluster.create(lab)
    cluster.settings = {"restic": str(await asyncio.to_thread(fetch_restic))}
    for number in range(3):
        await cluster.add(f"node-{number + 1}", volumes=cluster.settings)
        await start_agent(cluster, number, released)
    await cluster.until_ready()
    return cluster


async def old_command(cluster, released, *words):
    """Run the released command on the master, because the laptop has today's bridge."""
    master = cluster.nodes[0].machine
    master.path(KEY_FILE).write_text(cluster.network.operator_key)
    done = await master.run(released, *words, env={"KAIROS_OPERATOR_KEY": KEY_FILE}, timeout=TIMEOUT)
    return done.stdout


async def old_backup(cluster, released, text):
    """Write a text into the volume, back it up with the released command, and return the backup's ID."""
    (directory_of(cluster.nodes[1], "db") / "file").write_text(text)
    return re.search(r"Backup (\w+)", await old_command(cluster, released, "volume", "backup", "db"))[1]


async def replace_holder(cluster, old_holder):
    """Add a node, remove a holder, and return the new node."""
    new_holder = await cluster.join("node-4")
    await cluster.until_ready()
    removal = await cluster.laptop.machine.run(
        *("kairos", "node", "remove", old_holder.name, "--yes", "--json"),
        env={"KAIROS_OPERATOR_KEY": KEY_FILE},
        timeout=2 * TIMEOUT,
    )
    assert json.loads(removal.stdout)["state"] == "removed"
    cluster.nodes.remove(old_holder)
    return new_holder


@pytest.mark.thorough
async def test_backups_and_exports_of_0_3_0_restore_and_move_to_a_new_holder(lab: Lab, tmp_path: Path) -> None:
    released = await asyncio.to_thread(install_commit, RELEASE, tmp_path / "release")
    cluster = await form_released_cluster(lab, released)
    await cluster.add_volume("db", cluster.nodes[1])
    first = await old_backup(cluster, released, "all are old")
    await old_command(cluster, released, "volume", "export", "/run/tmp/export")
    shutil.copytree(cluster.nodes[0].machine.path("/run/tmp/export"), cluster.laptop.machine.path("/run/tmp/export"))

    for agent in cluster.nodes:
        await agent.stop(signal.SIGTERM)
    master, owner, old_holder = [await start_agent(cluster, number, "kairos") for number in range(3)]
    await cluster.until_ready()
    file = directory_of(owner, "db") / "file"
    file.write_text("all are new")
    second = (await eventually(lambda: cluster.back_up("db"), TIMEOUT))["id"]
    await until_held(cluster, "db", [first, second], [master, old_holder])
    await cluster.roll_back("db", first)
    assert file.read_text() == "all are old"

    new_holder = await replace_holder(cluster, old_holder)
    await until_held(cluster, "db", [first, second], [new_holder])
    await cluster.roll_back("db", second)
    assert file.read_text() == "all are new"

    await cluster.roll_back("db", "--from", "/run/tmp/export")
    assert file.read_text() == "all are old"
