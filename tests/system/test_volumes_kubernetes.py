"""Databases on real Kubernetes survive the loss of their disk, a move, and the loss of all machines."""

import asyncio
import json
import re
import shutil
import time

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from kairos_testing.volumes import (
    AUDIT,
    BANK,
    application,
    claim_object,
    fetch_restic,
    import_host_image,
    volume_object,
)
from tests.system.test_kubernetes import TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

PYTHON = "/usr/bin/python3"
ROWS = 40_000  # 50 MB


async def settings():
    return {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}


def path_of(name):
    return f"/var/lib/data/{name}"


async def deploy(cluster, name, agent, command, user=0):
    await asyncio.gather(*(import_host_image(each.machine) for each in cluster.agents))
    await agent.machine.run("install", "-d", "-m700", f"-o{user}", path_of(name))
    claim = claim_object(name, storageClassName="")
    await cluster.kubectl.apply(volume_object(name, agent.name, path_of(name)), claim, application(name, command, user))
    return await until_running(cluster, name, agent.name)


async def until_running(cluster, name, node=None, unless=None):
    """Return the pod of an application once it runs, on a given node or on any other than `unless`."""

    async def find():
        for pod in (await cluster.kubectl.get("pods", f"--selector=app={name}"))["items"]:
            is_placed = pod["spec"].get("nodeName") == node if node else pod["spec"].get("nodeName") != unless
            if is_placed and pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"]:
                return pod
        raise LabError(f"{name} does not run: {await cluster.kubectl.run('get', 'pods,pv,pvc,events')}")

    return await eventually(find, TIMEOUT)


async def audit(cluster, pod):
    """Check the database in a running pod, and return its number of transfers."""

    async def run():
        return await cluster.kubectl.run("exec", pod["metadata"]["name"], "--", PYTHON, "-c", AUDIT, "/data/db")

    integrity, balance, transfers = (await eventually(run, TIMEOUT)).split()
    assert (integrity, balance) == ("ok", "0")
    return int(transfers)


async def back_up(cluster, name):
    printed = await kairos(cluster.laptop, "volume", "backup", name)
    assert "inconsistent" not in printed
    print(printed)
    return re.match(r"Backup (\w+)", printed)[1]


def agent_of(cluster, pod):
    return next(each for each in cluster.agents if each.name == pod["spec"]["nodeName"])


async def destroy(cluster, agent, name):
    shutil.rmtree(agent.machine.path(path_of(name)))
    await agent.machine.power_off()
    cluster.workers.remove(agent)


async def test_sqlite_survives_a_move_and_a_dead_disk(forks):
    async with cluster_of(forks, 4, elects=False, p2p=await settings()) as cluster:
        first, second, _ = cluster.workers
        # The log is in the volume and on the node, so it shows what the pod has acknowledged.
        bank = f'exec {PYTHON} -c "$0" /data/db {ROWS} >>/data/acknowledged'
        pod = await deploy(cluster, "db", first, ["/bin/sh", "-c", bank, BANK])
        await audit(cluster, pod)

        printed = await kairos(cluster.laptop, "volume", "move", "db", second.name, "--yes")
        assert f"stays on {first.name} until you delete it: {path_of('db')}" in printed
        pod = await until_running(cluster, "db", second.name)
        await audit(cluster, pod)
        before = first.machine.path(f"{path_of('db')}/acknowledged").read_text().split()
        after = second.machine.path(f"{path_of('db')}/acknowledged").read_text().split()
        assert len(after) > len(before) > 0
        assert int(after[len(before)]) > int(before[-1]), "the new pod has repeated an acknowledged transfer"

        backups = [await back_up(cluster, "db") for _ in range(20)]
        await destroy(cluster, second, "db")
        await eventually(lambda: is_offline(cluster, second), TIMEOUT)
        began = time.monotonic()
        await kairos(cluster.laptop, "volume", "restore", "db", "--yes")
        pod = await until_running(cluster, "db", unless=second.name)
        print(f"the pod runs again after {time.monotonic() - began:.0f} s")
        await audit(cluster, pod)

        for backup in backups:
            began, old = time.monotonic(), pod["metadata"]["uid"]
            printed = await kairos(cluster.laptop, "volume", "restore", "db", backup, "--yes")
            pod = await until_running(cluster, "db", unless=second.name)
            assert pod["metadata"]["uid"] != old
            print(f"{backup}: {await audit(cluster, pod)} transfers, after {time.monotonic() - began:.0f} s")
            shutil.rmtree(agent_of(cluster, pod).machine.path(printed.split()[-1]))


async def is_offline(cluster, agent):
    machines = json.loads(await kairos(cluster.laptop, "volume", "list", "--json"))
    status = await cluster.masters[0].status()
    if any(each["name"] == agent.name and each["alive"] for each in status["machines"]):
        raise LabError(f"{agent.name} is still online: {machines}")
