"""A removal and a restore of the cluster lose no volume's data unnoticed. In virtual time."""

import asyncio
import re
import shutil

import pytest

from kairos_testing.volumes import fake_kubectl
from tests.offsite.mirrored import Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough, pytest.mark.timeout(900)]

DATA = "/var/lib/rancher/data"


async def delete_a_claim_and_remove_a_machine(lab):
    cluster = await Mirrored.form(lab, 3)
    master, owner, other = cluster.nodes
    for name in ("shop", "wiki"):
        await cluster.add_volume(name, owner, master)
    backup = await cluster.back_up()
    for kind in ("pvc", "pv"):
        await fake_kubectl(master.machine, "delete", kind, "shop")
    shutil.rmtree(owner.machine.path(f"{DATA}/shop"))
    await asyncio.sleep(60)

    said = await cluster.kairos("restore", backup, "--yes")
    assert f"The data of the volume default/shop is gone from {owner.name}" in said
    assert "default/wiki" not in said
    await asyncio.sleep(360)
    assert "the volume default/shop lacks its data" in await cluster.kairos("status")
    [command] = re.findall("kairos (volume restore .*)", said)
    await cluster.kairos(*command.split(), "--yes")
    assert owner.machine.path(f"{DATA}/shop/file").read_text() == "shop"
    await asyncio.sleep(10)
    assert "lacks its data" not in await cluster.kairos("status")

    owner.machine.path(f"{DATA}/wiki/file").write_text("the last page")
    said = await cluster.kairos("node", "remove", owner.name, "--yes")
    assert f"The removal of {owner.name} will:" in said
    for name in ("shop", "wiki"):
        assert f"The volume default/{name} is backed up first. The volume goes back to that backup" in said
    files = [each.machine.path(f"{DATA}/wiki/file") for each in (master, other)]
    assert [each.read_text() for each in files if each.exists()] == ["the last page"]


def test_a_restore_names_deleted_data_and_a_removal_takes_a_last_backup():
    run(delete_a_claim_and_remove_a_machine, seed=1)
