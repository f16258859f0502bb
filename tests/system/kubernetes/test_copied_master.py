"""A new machine boots from a copy of the only master's disk, on which systemd starts Kubernetes."""

import asyncio
import shutil
import subprocess

import pytest

from kairos_testing.agents import until
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.real_cluster import TIMEOUT, cluster_of

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]


def copy_disk(original, copy):
    for part in ("disk", "overlays"):
        shutil.rmtree(copy.directory / part)
        subprocess.run(["cp", "-a", original.directory / part, copy.directory], check=True)
    copy.machine_id = original.machine_id


async def has_api_server(machine):
    return bool((await machine.run("ss", "-Hltn", "sport = :6443")).stdout)


def names_the_copy(seen):
    return any("stays out of the cluster" in each["message"] for each in seen[0]["findings"])


async def test_the_copy_serves_nothing_and_the_original_keeps_its_cluster(forks):
    async with cluster_of(forks, 2, systemd=True) as cluster:
        [master], [worker] = cluster.masters, cluster.workers
        original, copy = master.machine, await cluster.lab.add("copy")
        await original.run("sync")
        for machine in (original, copy):
            await machine.power_off()
        await asyncio.to_thread(copy_disk, original, copy)
        await original.power_on()
        await cluster.until_working()

        await copy.power_on()
        await until([worker], names_the_copy, TIMEOUT, "the status names the copy")
        for number in range(10):
            assert not await has_api_server(copy)
            await cluster.kubectl.run("create", "configmap", f"written-{number}")
            await asyncio.sleep(3)
        await cluster.until_working()
        on_original = ("kubectl", f"--kubeconfig={cluster.distribution.admin_kubeconfig}", "get", "configmaps")
        assert (await eventually(lambda: original.run(*on_original), TIMEOUT)).stdout.count("written-") == 10
        assert "is a copy" in (await copy.run("kairos", "status", check=False)).stderr
