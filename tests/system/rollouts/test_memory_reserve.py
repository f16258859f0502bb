"""The memory reserve with real agents and the fake k3s."""

import pytest
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME

from kairos_sdk.service.installed_files import Disk
from kairos_testing.fleets import LabFleet
from kairos_testing.lab.limits import show_memory
from tests.system.doctor.test_doctor_advice import advice, cleared
from tests.system.rollouts.test_definition import command_line

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]

MB = 1 << 20


@pytest.mark.remedy("kairos apply")
async def test_the_command_of_the_doctor_gives_an_existing_node_a_reserve_and_keeps_its_arguments(lab):
    fleet = await LabFleet.create(lab)
    master = await fleet.add("old", sections={"k3s": {"args": ["--disable=traefik"]}})
    await show_memory(master.machine, 3800 * MB, 3000 * MB)
    has_run = master.machine.path("/var/lib/rancher/k3s/agent/kubelet.kubeconfig")
    has_run.parent.mkdir(parents=True)
    has_run.touch()
    disk = Disk(HOME, master.machine.path("/"))
    disk.remember(service="k3s", data_directory=DATA_DIRECTORY)  # an older Kairos has set it up
    await master.start()
    await fleet.wait_until_ready()
    await fleet.apply("k3s: {args: [--kubelet-arg=max-pods=200]}")
    before = await command_line(master)
    assert not [word for word in before if "reserved" in word]

    note = await advice(master.machine, "memory", "kairos apply")
    assert note["verdict"] == "note"
    [command] = note["commands"]
    await fleet.laptop.machine.run("sh", "-c", f"cd /run && {command} --yes", env=fleet.environment, timeout=300)
    await cleared(master.machine, "memory")
    assert await command_line(master) == [*before, "--kubelet-arg=system-reserved=memory=1280Mi"]
    assert {"--disable=traefik", "--kubelet-arg=max-pods=200"} <= set(before)
