"""No command suggests that less than a new operator key, or a new cluster, locks out someone who has the keys."""

import asyncio
import json
import re
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.fleets import KEY_FILE, LabFleet
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

NOTICED = 30
"""Seconds after which all machines know of a change."""

NEW_CLUSTER = "kairos cluster new-generation --force"


async def form(lab, count):
    fleet = await LabFleet.create(lab)
    for number in range(count):
        await (await fleet.add(f"node-{number + 1}")).start()
    await fleet.wait_until_ready()
    await asyncio.sleep(NOTICED)
    return fleet


async def cluster_keys(fleet):
    """Return the doctor's line on the cluster's keys."""
    await asyncio.sleep(2 * NOTICED)
    done = await fleet.laptop.machine.run("kairos", "doctor", "--json", env=fleet.environment, check=False)
    [finding] = [each for each in json.loads(done.stdout) if each["check"] == "cluster keys"]
    return finding


async def steal_the_master(lab):
    fleet = await form(lab, 2)
    await fleet.kairos("backup", "create")
    await fleet.kairos("backup", "download", "--output", "/run/old.age")
    await fleet.nodes[0].machine.power_off()
    await asyncio.sleep(NOTICED)
    assert NEW_CLUSTER not in await fleet.kairos("restore", "--dry-run")
    await fleet.kairos("revoke", "node-1", "--force", "--yes")
    await asyncio.sleep(NOTICED)
    assert re.search(f"revoked node-1 has the keys .* {NEW_CLUSTER}", await fleet.kairos("restore", "--yes"))
    finding = await cluster_keys(fleet)
    assert (finding["code"], finding["commands"]) == ("cluster-keys-stolen", [NEW_CLUSTER])

    spare = await fleet.add("node-3")
    spare.configure(fleet.network.cloud_config(minimum_nodes=1000))
    await spare.start()
    await asyncio.sleep(NOTICED)
    await fleet.kairos("admit", "node-3", "--yes")
    await asyncio.sleep(NOTICED)
    await fleet.kairos("role", "spare", "node-3")
    await fleet.kairos(*NEW_CLUSTER.split()[1:], "--yes")
    await asyncio.sleep(NOTICED)
    [advice] = set(re.findall(r"kairos cluster adopt [\w-]+", await fleet.kairos("status")))
    await fleet.nodes[1].machine.run(*advice.split())
    await asyncio.sleep(2 * NOTICED)
    await fleet.kairos("revoke", "node-1", "--force", "--yes")
    assert (await cluster_keys(fleet))["verdict"] == "ok"
    await fleet.kairos("backup", "create")
    await fleet.kairos("backup", "download", "--output", "/run/new.age")
    assert NEW_CLUSTER not in await fleet.kairos("restore", "/run/new.age", "--dry-run")
    assert NEW_CLUSTER in await fleet.kairos("restore", "/run/old.age", "--force", "--yes")
    assert (await cluster_keys(fleet))["code"] == "cluster-keys-stolen"


def test_a_stolen_master_is_reported_for_as_long_as_the_cluster_has_its_keys():
    run(steal_the_master)


async def new_cluster_on_the_former_master(lab):
    fleet = await form(lab, 1)
    [master] = fleet.nodes
    data = master.machine.path("/var/lib/rancher/k3s")
    old_key = (data / "server/tls/server-ca.key").read_text()
    await fleet.kairos(*NEW_CLUSTER.split()[1:], "--yes")
    await asyncio.sleep(NOTICED)
    await master.machine.run("kairos", "cluster", "adopt", (await master.status())["cluster_id"])
    await asyncio.sleep(NOTICED)
    await fleet.wait_until_ready()
    new_key = (data / "server/tls/server-ca.key").read_text()
    assert new_key != old_key

    await master.stop(signal.SIGTERM)
    await master.start()
    await fleet.wait_until_ready()
    assert (data / "server/tls/server-ca.key").read_text() == new_key
    assert len(list(data.glob("server*.until-*"))) == 1


def test_a_new_cluster_on_a_former_master_has_new_keys_and_the_old_ones_are_set_aside():
    run(new_cluster_on_the_former_master)


async def start_bridge(agent, config):
    agent.configure(config)
    agent.process = await agent.machine.start(
        "kairos", "bridge", "--config", CONFIG, env={"KAIROS_OPERATOR_KEY": KEY_FILE}
    )


async def replace_the_key(lab, is_lost):
    fleet = await form(lab, 2)
    await fleet.apply("p2p: {images: {quota_mb: 4321}}", "--role", "master")
    await fleet.kairos("https", "enable")
    await fleet.kairos("backup", "create")
    await fleet.kairos("backup", "download", "--output", "/run/old.age")
    assert "has not been replaced" in await fleet.kairos("operator", "adopt", "--yes", code=1)
    if is_lost:
        fleet.laptop.machine.path(KEY_FILE).unlink()
    key = re.search(r"operator: (\w+)", await fleet.kairos("operator", "create", "--replace"))[1]
    if not is_lost:
        assert "that you have replaced" in await fleet.kairos("role", "spare", "node-2")
    for node, role in zip(fleet.nodes, ("master", "worker"), strict=True):
        await node.stop(signal.SIGTERM)
        node.configure(fleet.network.cloud_config(role=role, operator=key))
        await node.start()
    config = fleet.network.cloud_config(operator=key)
    await fleet.laptop.stop(signal.SIGTERM)
    await start_bridge(fleet.laptop, config)
    leaver = Agent(await lab.add("leaver"))  # has the token, and has learned the new public key
    await start_bridge(leaver, config)
    await asyncio.sleep(NOTICED)
    assert "only a master has" in await fleet.kairos("operator", "adopt", "--yes", code=1)

    phrase = fleet.laptop.machine.path(KEY_FILE).read_text().strip()
    await fleet.nodes[0].machine.run("kairos", "operator", "adopt", "--yes", env={"KAIROS_OPERATOR_KEY": phrase})
    await until([leaver], lambda seen: seen[0]["verdict"]["code"] == "pending-approval", 300, "the leaver is out")
    await asyncio.sleep(NOTICED)
    said = await fleet.kairos("operator", "adopt")
    assert "kairos https untrust" in said
    assert ("kairos apply FILE --reset" in said) == is_lost
    await fleet.kairos("backup", "key", "/run/old.age", code=int(is_lost))
    if not is_lost:
        fleet.laptop.machine.path(f"{KEY_FILE}.old-1").unlink()
        assert "4321" in await fleet.kairos("apply")
    await fleet.kairos("https", "enable")
    assert "kairos https untrust" not in await fleet.kairos("operator", "adopt")


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_new_key_locks_out_a_bridge_and_keeps_what_the_former_key_opens(is_lost):
    run(replace_the_key, is_lost)
