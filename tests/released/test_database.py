"""Backups of a cluster with an external database that a release has formed. 0.6.0 took none, and 0.7.0 the first."""

import json
import signal

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.backups.test_restore import KEY, TIMEOUT, create, names

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


def are_ready(seen):
    return all(each["phase"] == "ready" for each in seen)


async def add(lab, network, name, role, program):
    node = Agent(await lab.add(name), program)
    node.configure(
        network.cloud_config(role=role, auto={"ha": {"external_db": f"sqlite://{lab.directory}/objects.db"}})
    )
    node.machine.path(KEY_FILE).write_text(network.operator_key)
    await node.start()
    return node


async def form(lab, network, program):
    """Return a master and a worker. The database has the namespace `kept`."""
    install_engine(lab)
    nodes = [await add(lab, network, name, role, program) for name, role in (("one", "master"), ("two", "worker"))]
    await until(nodes, are_ready, TIMEOUT, "a cluster")
    await create(nodes[0], "kept")
    return nodes


async def run(node, *words, program="kairos"):
    return (await node.machine.run(program, *words, env=KEY, timeout=TIMEOUT)).stdout


async def copied_backup(worker, wanted="", program="kairos"):
    """Return the ID of a backup, once the worker has a copy of it."""

    async def find():
        for each in json.loads(await run(worker, "backup", "list", "--json", program=program)):
            if len(each["copies"]) == 2 and wanted in ("", each["id"]):
                return each["id"]
        raise LabError("the worker has no backup")

    return await eventually(find, TIMEOUT)


async def back_up(master, worker, program="kairos"):
    created = await eventually(lambda: run(master, "backup", "create", "--json", program=program), TIMEOUT)
    return await copied_backup(worker, json.loads(created)["id"], program)


async def until_alone(node):
    await until([node], lambda seen: sum(each["alive"] for each in seen[0]["machines"]) == 1, TIMEOUT, "the loss")


async def test_the_upgrade_brings_a_backup_that_outlives_the_only_master(program_of):
    async with Lab() as lab:
        nodes = await form(lab, Network.new(1, operator=True), program_of("0.6.0"))
        for node in nodes:
            await node.stop(signal.SIGTERM)
        master, worker = nodes = [Agent(node.machine) for node in nodes]
        for node in nodes:
            await node.start()
        await until(nodes, are_ready, TIMEOUT, "the upgraded cluster")

        await copied_backup(worker)
        await master.machine.power_off()
        await until_alone(worker)
        await run(worker, "restore", "--to", "two", "--yes")
        assert "kept" in await names(worker, "namespaces")


async def test_a_backup_of_0_7_0_replaces_a_lost_master_today_and_the_last_release_restores_todays(program_of, release):
    first = program_of("0.7.0")
    network = Network.new(1, operator=True)
    async with Lab() as lab:
        one, two = await form(lab, network, first)
        backup = await back_up(one, two, first)
        await one.machine.power_off()
        await two.stop(signal.SIGTERM)
        two = Agent(two.machine)
        await two.start()
        await until_alone(two)
        await run(two, "restore", backup, "--to", "two", "--yes")
        assert "kept" in await names(two, "namespaces")
        await run(two, "backup", "test", backup)

        three = await add(lab, network, "three", "worker", release)
        await until([three], are_ready, TIMEOUT, "a worker with the last release")
        backup = await back_up(two, three)
        await create(two, "later")
        await two.machine.power_off()
        await until_alone(three)
        await run(three, "restore", backup, "--to", "three", "--yes", program=release)
        assert {"kept", "later"} <= await names(three, "namespaces")
