"""`kairos upgrade kubernetes` finds its release as `kairos deploy` does. In virtual time."""

import asyncio

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

OLD, PATCH, NEXT, LATEST = "v1.32.1+k3s1", "v1.32.2+k3s1", "v1.33.9+k3s1", "v1.34.3+k3s1"
UPGRADE = ("upgrade", "kubernetes", "--yes", "--no-backup")


async def upgrade_through_mirrors(lab):
    laptop = Agent(await lab.add("laptop"))
    cluster = LabFleet(lab, laptop, Network.new(1, operator=True))
    cluster.environment = {**cluster.environment, "XDG_CACHE_HOME": "/run/cache"}
    install = {"url": "file:///mirror", "channel_url": "file:///channels"}
    config = cluster.network.cloud_config(vpn={"create": False}, sections={"k3s": {"install": install}})
    laptop.configure(config)
    laptop.machine.path(KEY_FILE).write_text(cluster.network.operator_key)
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    cluster.nodes.append(node := Agent(await lab.add("node")))
    await FakeK3s().install(node.machine, OLD)
    node.configure(config)
    await node.start()
    await cluster.wait_until_ready()
    await asyncio.sleep(15)

    laptop.machine.path("/channels").mkdir()
    for channel, version in {"v1.32": PATCH, "v1.33": NEXT, "latest": LATEST}.items():
        laptop.machine.path(f"/channels/{channel}").write_text(version)
        FakeK3s().release(version, laptop.machine.path(f"/mirror/{version}"))
    assert (await cluster.kairos(*UPGRADE, "latest", code=1)).count("First run: kairos upgrade kubernetes v1.33\n") == 1
    assert "kubernetes v1.33 --from /mirror\n" in await cluster.kairos(*UPGRADE, "1.34", "--from=/mirror", code=1)
    assert f"Upgrade Kubernetes to {NEXT}" in await cluster.kairos(*UPGRADE, "v1.33")
    [remembered] = laptop.machine.path("/run/cache/kairos/cluster-versions").iterdir()
    assert remembered.read_text() == NEXT

    for words, origin in ((["v1.32"], "the channel v1.32"), ([f"--from=/mirror/{PATCH}"], f"/mirror/{PATCH}")):
        printed = await cluster.kairos(*UPGRADE, *words, code=1)
        assert f"{origin} has {PATCH}, which is older than the cluster's {NEXT}" in printed
        assert "undo" not in printed

    laptop.machine.path("/mirror").rename(laptop.machine.path("/moved"))
    await cluster.apply("k3s: {install: {url: 'file:///moved'}}")
    assert "checksum verified" in await cluster.kairos(*UPGRADE, "latest", "--dry-run")


def test_an_upgrade_takes_a_minor_version_from_the_clusters_mirror_and_names_an_older_source():
    run(upgrade_through_mirrors)
