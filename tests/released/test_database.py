"""A cluster with an external database that 0.6.0 has formed gets its first backup from today's Kairos."""

import json
import signal

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.backups.test_restore import TIMEOUT, create, kairos, names

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


def are_ready(seen):
    return all(each["phase"] == "ready" for each in seen)


async def test_the_upgrade_brings_a_backup_that_outlives_the_only_master(release):
    async with Lab() as lab:
        install_engine(lab)
        network = Network.new(1, operator=True)
        database = {"ha": {"external_db": f"sqlite://{lab.directory}/objects.db"}}
        master, worker = nodes = [Agent(await lab.add(name), release) for name in ("one", "two")]
        for node, role in ((master, "master"), (worker, "worker")):
            node.configure(network.cloud_config(role=role, auto=database))
            await node.start()
        await until(nodes, are_ready, TIMEOUT, "a cluster")
        await create(master, "kept")

        for node in nodes:
            await node.stop(signal.SIGTERM)
        master, worker = nodes = [Agent(node.machine) for node in nodes]
        for node in nodes:
            await node.start()
        await until(nodes, are_ready, TIMEOUT, "the upgraded cluster")

        async def has_copy():
            backups = json.loads(await kairos(worker.machine, "backup", "list", "--json"))
            if not any(len(each["copies"]) == 2 for each in backups):
                raise LabError("the worker has no backup")

        await eventually(has_copy, TIMEOUT)
        await master.machine.power_off()
        await until([worker], lambda seen: sum(each["alive"] for each in seen[0]["machines"]) == 1, TIMEOUT, "the loss")
        worker.machine.path(KEY_FILE).write_text(network.operator_key)
        await kairos(worker.machine, "restore", "--to", "two", "--yes")
        assert "kept" in await names(worker, "namespaces")
