"""The recovery phrase and the copy outside the cluster bring it back after all machines and the laptop are lost."""

import shutil

import pytest

from kairos_testing.agents import CONFIG, Agent
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from tests.system.test_restore import TIMEOUT, create, names

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

NAS = "/var/lib/nas"


async def test_the_outside_copy_brings_back_the_file_and_the_objects(lab: Lab) -> None:
    old = await LabFleet.create(lab)
    master = await old.add("master")
    await master.start()
    await old.wait_until_ready()
    await create(master, "kept")
    command = ("backup", "mirror", NAS, "--config", CONFIG, "--yes")
    assert f"the directory {NAS} does not exist" in await old.kairos(*command, code=1)
    master.machine.path(NAS).mkdir()
    output = await old.kairos(*command)
    assert "p2p.offsite.cluster_file: *** -> ***" in output
    assert f"{NAS} has the cluster's file and the backup" in output
    assert f"Outside copy: less than a minute ago in {NAS}" in await old.kairos("backup", "list")

    laptop = Agent(await lab.add("new-laptop"))
    shutil.copytree(master.machine.path(NAS), laptop.machine.path(NAS))
    text = old.laptop.machine.path(CONFIG).read_text()
    await master.machine.power_off()
    await old.laptop.machine.power_off()

    new = LabFleet(lab, laptop, old.network)
    laptop.machine.path(KEY_FILE).parent.mkdir(exist_ok=True)
    assert "kairos operator recover" in await new.kairos("init", "--from", NAS, "--config", CONFIG, code=1)
    laptop.machine.path(KEY_FILE).write_text(old.network.operator_key)
    assert f"Then: kairos restore {NAS}" in await new.kairos("init", "--from", NAS, "--config", CONFIG)
    assert laptop.machine.path(CONFIG).read_text().strip() == text.strip()
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    replacement = await new.add("replacement")
    await replacement.start()
    await new.wait_until_ready()
    assert "The cluster is restored on replacement" in await new.kairos("restore", NAS, "--yes")
    assert "kept" in await eventually(lambda: names(replacement, "namespaces"), TIMEOUT)
