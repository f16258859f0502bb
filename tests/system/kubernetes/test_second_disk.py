"""A master and a worker of a real k3s have their data on a second disk, and boot without it."""

import asyncio
import json
import os
import stat
import subprocess
from dataclasses import fields

import pytest

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes import K3sRelease, selected_distribution
from tests.system.real_cluster import TIMEOUT, cluster_of

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

DATA = "/var/lib/rancher/k3s"
DEVICE = "/dev/second-disk"


@pytest.fixture
def disks(tmp_path):
    """Two loop devices with ext4."""
    devices = []
    for image in (tmp_path / "one", tmp_path / "two"):
        subprocess.run(["mkfs.ext4", "-q", image, "4G"], check=True, capture_output=True)
        devices.append(subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip())
    yield {f"node-{number}": os.stat(device).st_rdev for number, device in enumerate(devices, 1)}
    subprocess.run(["losetup", "--detach", *devices], check=True)


def plug_in(machine, disks):
    """A machine's /dev is empty after each boot."""
    os.mknod(machine.path(DEVICE), stat.S_IFBLK | 0o600, disks[machine.name])


def with_disks(release, disks):
    class OnSecondDisk(K3sRelease):
        async def install(self, machine):
            plug_in(machine, disks)
            line = f"{DEVICE} {DATA} ext4 nofail 0 0"
            await machine.run("sh", "-ec", f"mkdir {DATA}; rm -f /etc/fstab; echo {line} >/etc/fstab; mount {DATA}")
            await super().install(machine)

    return OnSecondDisk(**{each.name: getattr(release, each.name) for each in fields(release)})


async def test_each_machine_waits_for_its_disk_and_then_starts_with_its_data(forks, disks):
    release = await asyncio.to_thread(selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    async with cluster_of(forks, 2, systemd=True, distribution=with_disks(release, disks)) as cluster:
        uid = await cluster.uid()
        for agent in cluster.agents:
            machine = agent.machine
            key = machine.path(f"{DATA}/agent/client-kubelet.key").read_text()
            await machine.run("sync")
            await machine.power_off()
            await machine.power_on()

            def is_named(seen):
                return all(f"{DATA} is not mounted" in each["verdict"]["message"] for each in seen)

            await until([agent, Agent(cluster.laptop)], is_named, TIMEOUT, "the status names the mount")
            status = json.loads((await machine.run("kairos", "status", "--json", check=False)).stdout)
            assert status["verdict"]["commands"] == [f"mount {DATA}"]
            await machine.run("kairos", "doctor", check=False)
            await asyncio.sleep(20)  # two attempts of the agent, and four of systemd
            assert list(machine.path(DATA).iterdir()) == []

            plug_in(machine, disks)
            await cluster.until_working()
            assert machine.path(f"{DATA}/agent/client-kubelet.key").read_text() == key
        assert await cluster.uid() == uid
