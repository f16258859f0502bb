"""Every way to remove a node from a real Kubernetes leaves the files of a volume that is still mounted and in use."""

import asyncio
from functools import partial

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

NAS = "/var/lib/nas"
PHOTOS = ["1.jpg", "2.jpg", "3.jpg"]
DATA = ("/var/lib/kubelet", "/var/lib/rancher/k3s", "/var/lib/k0s", "/etc/kubernetes", "/var/lib/etcd")
OWNERS_IMAGES = "/var/lib/rancher/k3s/agent/images"
"""The lab puts its images there, as an owner does, and a removal keeps them."""


def gallery():
    """Return a DaemonSet, which no drain evicts. The kubelet mounts its subPath as it does an NFS or CSI volume."""
    container = {
        "name": "main",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", "trap exit TERM; sleep 99999 & wait"],
        "volumeMounts": [{"name": "nas", "mountPath": "/photos", "subPath": "photos"}],
    }
    pod = {
        "containers": [container],
        "volumes": [{"name": "nas", "hostPath": {"path": NAS}}],
        "tolerations": [{"operator": "Exists"}],
    }
    labels = {"app": "gallery"}
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}
    return {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "gallery"}, "spec": spec}


async def use_volume(machine):
    """Start a program of the host in the kubelet's mount of the volume."""
    found = await machine.run("sh", "-c", "findmnt --list --output TARGET | grep volume-subpaths/nas")
    point = found.stdout.split()[0]
    return await machine.start("sh", "-c", 'cd "$0" && test -e 1.jpg && exec sleep 9999', point)


async def require_erased(machine):
    left = [*machine.path("/var/lib/kairos").glob("engine_*/state.json")]
    files = [path for name in DATA for path in machine.path(name).rglob("*") if path.is_file()]
    left = left or [path for path in files if path.parent != machine.path(OWNERS_IMAGES)]
    if left:
        raise LabError(f"{machine.name} still has {left[:5]}")


async def test_no_way_of_removing_a_node_deletes_a_file_of_a_busy_volume(forks):
    async with cluster_of(forks, 6, elects=False) as cluster:
        machines = [agent.machine for agent in cluster.agents]
        for machine in machines:
            await machine.run("sh", "-c", f"mkdir -p {NAS}/photos && cd {NAS}/photos && touch {' '.join(PHOTOS)}")
        await cluster.kubectl.apply(gallery())
        users = [await eventually(partial(use_volume, machine), TIMEOUT) for machine in machines]
        master, removed, leaving, forced, demoted, revoked = machines

        await asyncio.gather(kairos(leaving, "leave"), kairos(forced, "leave", "--force"))
        await kairos(cluster.laptop, "role", "set", demoted.name, "none")
        await kairos(cluster.laptop, "node", "remove", removed.name, "--yes")
        await kairos(cluster.laptop, "revoke", revoked.name, "--yes")
        for worker in cluster.workers:
            await eventually(partial(require_erased, worker.machine), TIMEOUT)
        await cluster.masters[0].stop()
        await kairos(master, "uninstall", "--purge", "--yes")
        await require_erased(master)

        assert all(user.is_running for user in users)
        for machine in machines:
            assert sorted(path.name for path in machine.path(f"{NAS}/photos").iterdir()) == PHOTOS, machine.name
        assert list(master.path("/var/lib/kairos").rglob("*")) == []
