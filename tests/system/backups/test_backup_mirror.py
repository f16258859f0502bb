"""A real agent mirrors the backups, and the mirrored file brings the cluster back after all machines are lost."""

import json

import pytest

from kairos_testing.agents import Agent, Network, install_engine
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.backups.test_restore import FILE, KEY, TIMEOUT, create, kairos, names, until_roles

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

MIRROR = "/var/lib/nas"


async def test_a_mirrored_backup_is_restored_after_all_machines_are_lost(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(1, operator=True)

    async def start_master(name: str, **settings: object) -> Agent:
        agent = Agent(await lab.add(name))
        agent.machine.path(MIRROR).mkdir()
        agent.configure(network.cloud_config(role="master", **settings))
        agent.machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
        await agent.start()
        await until_roles({agent: "master"})
        return agent

    old = await start_master("old", backup={"mirror": MIRROR})
    await create(old, "kept")
    await eventually(lambda: kairos(old.machine, "backup", "create"), TIMEOUT)

    async def mirrored() -> bytes:
        newest = json.loads(await kairos(old.machine, "backup", "list", "--json"))[0]["id"]
        for file in old.machine.path(MIRROR).glob(f"kairos-*/*-{newest}.age"):
            return file.read_bytes()
        raise LabError("the mirror lacks the newest backup")

    content = await eventually(mirrored, TIMEOUT)
    await old.machine.power_off()
    new = await start_master("new")
    new.machine.path(FILE).write_bytes(content)
    await kairos(new.machine, "restore", FILE, "--force", "--yes", "--to", "new")
    assert "kept" in await eventually(lambda: names(new, "namespaces"), TIMEOUT)
