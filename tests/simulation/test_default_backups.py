"""Which backup a command takes if it names none. Real agents and the fake k3s, with only a token."""

import asyncio
import json
import re

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from tests.testing.virtual.test_giving_up_masters import NOTICED, TIMEOUT, form, kairos
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def listed(agent):
    done = await agent.machine.run("kairos", "backup", "list", "--json")
    return [each["id"] for each in json.loads(done.stdout)]


async def create(agent, *options):
    return re.search(r"Backup (\w{8})", await kairos(agent, "backup", "create", *options))[1]


async def overlook_a_break(lab):
    laptop, master, _ = await form(lab, 2, 1, has_key=False)
    before = await create(laptop)
    await master.machine.run("k3s", "kubectl", "delete", "configmap", "kairos-backups", "--namespace=kube-system")
    await create(laptop)
    newest = await create(laptop)
    assert "kairos backup create --accept" in await kairos(laptop, "status")
    saved = await kairos(laptop, "backup", "download")
    assert f"{newest}.age" in saved
    assert f"lacks objects that the backup {before} has" in saved

    await master.machine.power_off()
    await asyncio.sleep(NOTICED)
    refusal = await kairos(laptop, "restore", "--yes", code=1)
    assert re.findall(r"kairos restore (\w{8})", refusal) == [before, newest]

    await master.machine.power_on()
    await master.start()
    await asyncio.sleep(NOTICED)
    await create(laptop, "--accept")
    assert "--accept" not in await kairos(laptop, "status")


def test_after_a_break_a_restore_needs_an_id_and_only_accept_ends_it():
    run(overlook_a_break)


async def join_an_unused_cluster(lab):
    install_engine(lab)
    config = Network.new(1).cloud_config(minimum_nodes=1, vpn={"create": False})
    used, unused = agents = [Agent(await lab.add(name)) for name in ("used", "unused")]
    await lab.partition([used.machine], [unused.machine])
    for agent in agents:
        agent.configure(config)
        await agent.start()
        await until([agent], lambda seen: seen[0]["phase"] == "ready", TIMEOUT, "a cluster")
        if agent is used:
            await used.machine.run("k3s", "kubectl", "create", "namespace", "shop")
        await asyncio.sleep(NOTICED)
    [empty] = await listed(unused)
    await lab.heal()
    await until([unused], lambda seen: (seen[0]["me"]["role"], seen[0]["phase"]) == ("worker", "ready"), TIMEOUT, "it")
    await asyncio.sleep(2 * NOTICED)
    assert empty not in await listed(unused)
    assert await listed(unused) == await listed(used)
    assert "no copy off the master" not in await kairos(used, "status")


def test_the_backup_of_an_unused_cluster_is_not_offered_after_it_has_joined():
    run(join_an_unused_cluster)
