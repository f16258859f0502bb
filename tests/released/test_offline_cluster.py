"""The last release's cluster without internet upgrades, and then gives its release to a later machine."""

import signal

import pytest

from kairos_testing.agents import Agent
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab
from kairos_testing.lifecycle.conditions.offline import SOURCE, OfflineK3s
from tests.offsite.test_kept_release import LATEST, OLD, PATCH, imported, stick

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]


async def add(fleet, name, program="kairos", **install):
    node = Agent(await fleet.lab.add(name), program)
    await OfflineK3s().install(node.machine, OLD if install else "")
    install |= {"version": OLD, "url": "file:///mirror"}
    role = "worker" if fleet.nodes else "master"
    node.configure(fleet.network.cloud_config(role=role, sections={"k3s": {"install": install}}))
    fleet.nodes.append(node)
    await node.start()
    await fleet.wait_until_ready()
    return node


async def upgrade(lab, release):
    fleet = await LabFleet.create(lab)
    (lab.programs / "k3s").unlink()
    old = await add(fleet, "master", str(release), source=SOURCE)
    await fleet.kairos(*stick(fleet, PATCH), "--images")
    assert f"images of {PATCH}" in imported(old)

    await old.stop(signal.SIGTERM)
    fleet.nodes = [Agent(old.machine)]
    await fleet.nodes[0].start()
    await fleet.wait_until_ready()
    assert imported(await add(fleet, "later")) == {f"images of {PATCH}"}

    assert "add --no-images" in await fleet.kairos(*stick(fleet, LATEST, has_images=False), code=1)
    await fleet.kairos(*stick(fleet, LATEST))
    assert all(f"images of {LATEST}" in imported(each) for each in fleet.nodes)


async def test_an_offline_cluster_of_the_release_gets_images_before_and_after_the_upgrade_of_its_agent(release):
    async with Lab(containers=True) as lab:
        await upgrade(lab, release)
