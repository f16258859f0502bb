"""A master and a worker of a real k3s have their data on a second disk, and boot without it."""

import asyncio
import json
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
DISK = "/var/lib/rancher/disk.img"


class OnSecondDisk(K3sRelease):
    async def install(self, machine):
        line = f"{DISK} {DATA} ext4 loop,nofail 0 0"
        script = f"truncate -s 4G {DISK}; mkfs.ext4 -q {DISK}; mkdir {DATA}; rm -f /etc/fstab; echo {line} >/etc/fstab"
        await machine.run("sh", "-ec", f"{script}; mount {DATA}")
        await super().install(machine)


@pytest.mark.remedy("mount")
async def test_each_machine_waits_for_its_disk_and_then_starts_with_its_data(forks):
    release = await asyncio.to_thread(selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    release = OnSecondDisk(**{each.name: getattr(release, each.name) for each in fields(release)})
    async with cluster_of(forks, 2, systemd=True, distribution=release) as cluster:
        uid = await cluster.uid()
        for agent in cluster.agents:
            machine = agent.machine
            key = machine.path(f"{DATA}/agent/client-kubelet.key").read_text()
            await machine.run("sh", "-ec", f"sync; mv {DISK} {DISK}.unplugged")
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

            await machine.run("mv", f"{DISK}.unplugged", DISK)
            await cluster.until_working()
            assert machine.path(f"{DATA}/agent/client-kubelet.key").read_text() == key
        assert await cluster.uid() == uid
