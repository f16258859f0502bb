"""Without an operator key, the token signs: within three limits, and without a loss when a key is added."""

import asyncio
import json
import re
import sys

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.fleets import LabFleet
from kairos_testing.images import oci_archive
from kairos_testing.webhook import Webhook
from tests.token_holder import GIVE_ORDER, has_order
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

NOTICED = 30
"""Seconds after which all machines know of a change."""

APPLIED = "/var/lib/kairos/kairos-apply.yaml"
HOME = {"HOME": "/var/log/home"}


async def start_bridge(laptop, config):
    laptop.configure(config)
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=HOME)


async def form(lab):
    install_engine(lab)
    fleet = LabFleet(lab, Agent(await lab.add("laptop")), Network.new(1))
    fleet.environment = HOME
    await start_bridge(fleet.laptop, fleet.network.cloud_config())
    for name in ("node-1", "node-2"):
        await (await fleet.add(name)).start()
    await fleet.wait_until_ready()
    await asyncio.sleep(NOTICED)
    return fleet


async def add_key(fleet):
    key = re.search(r"operator: (\w+)", await fleet.kairos("operator", "create"))[1]
    for node, role in zip(fleet.nodes, ("master", "worker"), strict=True):
        await node.stop()
        node.configure(fleet.network.cloud_config(role=role, operator=key))
        await node.start()
    await fleet.laptop.stop()
    await start_bridge(fleet.laptop, fleet.network.cloud_config(operator=key))
    await asyncio.sleep(NOTICED)
    await fleet.kairos("cluster", "confirm", "node-1")
    return key


async def images(fleet):
    return [each["name"] for each in json.loads(await fleet.kairos("image", "list", "--json")) if each["holders"]]


async def administer_and_add_a_key(lab):
    fleet = await form(lab)
    phone = await Webhook.start(await lab.add("phone"))
    fleet.laptop.machine.path("/run/image.tar").write_bytes(oci_archive("shop:1", [{"/app": b"shop"}]))
    await fleet.apply("p2p: {images: {quota_mb: 4321}}")
    await fleet.kairos("image", "push", "--from=file", "--no-update", "/run/image.tar")
    await fleet.kairos("https", "enable")
    await fleet.kairos("notify", "add", phone.url, "--format=json")
    await fleet.kairos("volume", "disable")
    await fleet.kairos("restart", "node-2", "--yes")
    fleet.nodes[0].machine.path("/var/log/copy").mkdir()
    await fleet.kairos("backup", "mirror", "/var/log/copy", "--node=node-1", "--no-volumes", f"-c{CONFIG}", "--yes")
    assert "its agent logs to a terminal" in await fleet.kairos("logs", "node-1", code=1)  # it has taken the request
    assert phone.messages()
    assert "an operator key is needed" in await fleet.kairos("revoke", "node-2", "--yes", code=1)
    backup = (await fleet.kairos("backup", "create")).partition("Backup ")[2][:8]
    root = await fleet.kairos("https", "certificate")

    key = await add_key(fleet)
    await fleet.kairos("backup", "create")
    assert "4321" in await fleet.kairos("apply")
    assert await images(fleet) == ["shop:1"]
    assert await fleet.kairos("https", "certificate") == root
    assert "volumes" in (said := await fleet.kairos("operator", "orders")), said
    assert "kairos operator adopt" in (await fleet.nodes[0].machine.run("kairos", "doctor", check=False)).stdout

    fleet.environment = HOME | {"KAIROS_CLUSTER_CONFIG": CONFIG}
    said = await fleet.kairos("operator", "adopt", "--yes")
    assert "The URL of the notifications" in said
    await asyncio.sleep(NOTICED)
    assert "kairos operator adopt" not in (await fleet.nodes[0].machine.run("kairos", "doctor", check=False)).stdout
    assert "A rebuild cannot" not in await fleet.kairos("notify", "list")

    late = await fleet.add("node-3", operator=key)
    await late.start()
    await fleet.wait_until_ready()
    assert "4321" in (await late.machine.run("kairos", "config")).stdout
    assert "images/" in (await late.machine.run("kairos", "operator", "orders")).stdout

    await fleet.kairos("restore", backup, "--yes")
    assert "4321" in await fleet.kairos("apply")


@pytest.mark.timeout(600)
def test_the_token_administers_the_cluster_and_a_later_key_loses_no_setting_and_no_backup():
    run(administer_and_add_a_key)


async def machines_without_kubernetes(lab):
    fleet = await form(lab)
    others = []
    for name, settings in {"router": {"role": "none"}, "desktop": {"auto": {"enable": False}}}.items():
        others.append(Agent(await lab.add(name)))
        others[-1].configure(fleet.network.cloud_config(**settings))
        await others[-1].start()
    await asyncio.sleep(2 * NOTICED)
    said = await fleet.apply("p2p: {images: {quota_mb: 4321}}")
    assert "router is left out" in said
    assert "desktop is left out" in said

    # Another holder of the token names them anyway.
    peers = [(await each.status())["me"]["peer"] for each in (*others, fleet.laptop)]
    await fleet.laptop.machine.run(sys.executable, "-c", WIDEN_ROLLOUT, *peers)
    await asyncio.sleep(2 * NOTICED)
    for each in others:
        assert not each.machine.path(APPLIED).exists(), each.name
    assert fleet.nodes[1].machine.path(APPLIED).exists()
    assert "4321" not in (await fleet.laptop.machine.run("kairos", "config")).stdout
    assert "neither Kubernetes nor an operator key" in await fleet.kairos("rollout", "status")


WIDEN_ROLLOUT = """
import sys
from dataclasses import replace
from kairos_app.api.client import ApiClient
from kairos_core import PeerId
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.rollout.order import key_of

client = RolloutClient(ApiClient(None))
batch = " ".join(key_of(PeerId.parse(each)) for each in sys.argv[1:])
client.sign(replace(client.orders()["settings"], id="0123456789ab", batches=(batch,)))
"""


def test_the_token_changes_no_file_on_a_laptop_or_on_a_machine_without_kubernetes():
    run(machines_without_kubernetes)


async def token_in_a_network_with_a_key(lab):
    fleet = await form(lab)
    await add_key(fleet)
    forgetful = Agent(await lab.add("forgetful"))  # its file lacks p2p.operator
    forgetful.configure(fleet.network.cloud_config(role="worker"))
    holder = Agent(await lab.add("holder"))
    await start_bridge(holder, fleet.network.cloud_config())
    await asyncio.sleep(NOTICED)
    assert "has no operator key" in (await holder.machine.run("kairos", "logs", "node-1", check=False)).stderr
    await holder.machine.run(sys.executable, "-c", GIVE_ORDER, "early")
    await forgetful.start()
    await asyncio.sleep(2 * NOTICED)
    await holder.machine.run(sys.executable, "-c", GIVE_ORDER, "late")
    await asyncio.sleep(4 * NOTICED)
    for agent in (*fleet.nodes, forgetful):
        assert not await has_order(agent.machine, "early"), agent.name
        assert not await has_order(agent.machine, "late"), agent.name


def test_the_token_does_not_count_beside_an_operator_key_even_on_a_machine_that_lacks_that_key():
    run(token_in_a_network_with_a_key)
