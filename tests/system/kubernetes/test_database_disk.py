"""A real k3s that logs to a file, and has its database on a disk of its own, is restored and grows."""

import asyncio
import json
from dataclasses import fields
from functools import partial

import pytest

from kairos_testing.agents import until
from kairos_testing.kubernetes import K3sRelease, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.client.client import Client
from tests.system.real_cluster import TIMEOUT, are_ready, cluster_of, kairos, kairos_with_plan

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(3600),
]

SERVER = "/var/lib/rancher/k3s/server"
DISK = "/var/lib/rancher/ssd"
CHART = f"{SERVER}/static/charts/shop-1.0.0.tgz"
ROTATE = f'k3s token rotate --token "$(cat {SERVER}/token)" --new-token rotated'


def with_disk(release, point):
    class WithDatabaseDisk(K3sRelease):
        async def install(self, machine):
            await super().install(machine)
            script = f"""
                mkdir -p {point} {DISK} /etc/rancher/k3s/config.yaml.d
                rm -f /etc/fstab
                echo {DISK} {point} none bind,nofail 0 0 >/etc/fstab
                mount {point}
                echo log: /var/log/my-k3s.log >/etc/rancher/k3s/config.yaml.d/log.yaml
            """
            await machine.run("sh", "-ec", script)

    return WithDatabaseDisk(**{each.name: getattr(release, each.name) for each in fields(release)})


async def release_with_disk(point):
    release = await asyncio.to_thread(selected_distribution)
    if not isinstance(release, K3sRelease):
        pytest.skip("not run: it needs a release of k3s")
    return with_disk(release, point)


async def take_back_a_change(cluster, client, kept, database):
    """Restore a backup with the namespace `kept` on the first master. `database` is its file on the disk."""
    master = cluster.masters[0]
    await eventually(lambda: cluster.kubectl.run("create", "namespace", kept), TIMEOUT)
    await kairos(cluster.laptop, "backup", "create")
    backup = json.loads(await kairos(cluster.laptop, "backup", "list", "--json"))[0]["id"]
    await cluster.kubectl.run("create", "namespace", "mistake")
    old_data = set(master.machine.path(DISK).glob("kairos.previous.until-*"))

    restore = partial(kairos_with_plan, cluster.laptop, "restore", backup, "--to", master.name)
    assert "The cluster is restored" in await client.during(restore)
    await cluster.connect()
    names = {each["metadata"]["name"] for each in (await cluster.kubectl.get("namespaces"))["items"]}
    assert kept in names
    assert "mistake" not in names
    [previous] = set(master.machine.path(DISK).glob("kairos.previous.until-*")) - old_data
    await eventually(lambda: master.machine.run("test", "-f", f"{DISK}/{previous.name}/set-aside.age"), TIMEOUT)
    assert master.machine.path(f"{DISK}/{database}").exists()
    await cluster.until_working()


async def test_restores_and_a_growth_keep_the_database_on_its_disk(forks):
    async with cluster_of(forks, 3, distribution=await release_with_disk(f"{SERVER}/db")) as cluster:
        machine = cluster.masters[0].machine
        machine.path(CHART).parent.mkdir(parents=True, exist_ok=True)
        machine.path(CHART).write_text("a chart")
        client = await Client.of(cluster)
        await take_back_a_change(cluster, client, "with-sqlite", "state.db")

        await client.during(partial(kairos_with_plan, cluster.laptop, "cluster", "grow", "--masters", "3"))
        await until(cluster.agents, are_ready, TIMEOUT, "Kubernetes is ready")
        await cluster.connect()
        await cluster.kubectl.get("namespace", "with-sqlite")

        await take_back_a_change(cluster, client, "with-etcd", "etcd/member/snap/db")
        assert machine.path(CHART).read_text() == "a chart"
        assert machine.path("/var/log/my-k3s.log").stat().st_size
        for former in cluster.workers:
            assert (await former.status())["me"]["role"].startswith("master")
            assert list(former.machine.path(DISK).glob("kairos.previous.until-*"))


async def test_restores_work_with_a_disk_for_etcd_alone_and_after_a_rotation_of_the_token(forks):
    release = await release_with_disk(f"{SERVER}/db/etcd")
    k3s = release.sections(elects=True)["k3s"]
    with_etcd = k3s | {"args": [*k3s.get("args", ()), "--cluster-init"]}
    async with cluster_of(forks, 1, distribution=release, k3s=with_etcd) as cluster:
        client = await Client.of(cluster)
        await take_back_a_change(cluster, client, "with-etcd", "member/snap/db")

        # Until its next start, k3s refuses its own command for snapshots.
        await cluster.masters[0].machine.run("sh", "-ec", ROTATE, timeout=TIMEOUT)
        await take_back_a_change(cluster, client, "after-the-rotation", "member/snap/db")
