"""A volume on a NAS that all nodes mount, on real Kubernetes."""

import asyncio
import json

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.volumes import fetch_restic
from tests.system.real_cluster import NO_VPN, TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

NAS = "/var/lib/nas"


def gallery():
    size = {"storage": "1Gi"}
    shared = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    labels = {"app": "gallery"}
    container = {"name": "gallery", "image": BUSYBOX, "command": ["sleep", "86400"]}
    pod = {
        "containers": [{**container, "volumeMounts": [{"name": "photos", "mountPath": "/photos"}]}],
        "volumes": [{"name": "photos", "persistentVolumeClaim": {"claimName": "photos"}}],
        "terminationGracePeriodSeconds": 1,
    }
    template = {"metadata": {"labels": labels}, "spec": pod}
    objects = (
        ("v1", "PersistentVolume", {**shared, "capacity": size, "hostPath": {"path": f"{NAS}/photos"}}),
        ("v1", "PersistentVolumeClaim", {**shared, "resources": {"requests": size}, "volumeName": "photos"}),
        ("apps/v1", "Deployment", {"selector": {"matchLabels": labels}, "template": template}),
    )
    for version, kind, spec in objects:
        yield {"apiVersion": version, "kind": kind, "metadata": {"name": "photos"}, "spec": spec}


async def test_the_removal_of_its_node_does_not_restore_a_shared_volume(forks):
    restic = await asyncio.to_thread(fetch_restic)
    async with cluster_of(forks, 2, p2p={**NO_VPN, "volumes": {"restic": str(restic)}}) as cluster:
        master, worker = cluster.agents
        kubectl = cluster.kubectl
        nas = cluster.lab.directory / "nas"
        (nas / "photos").mkdir(parents=True)
        (nas / "photos/old.jpg").write_text("photo")
        for agent in cluster.agents:
            await agent.machine.run("mount", "--mkdir", "--bind", str(nas), NAS)

        async def photos():
            return (await kubectl.run("exec", "deployment/photos", "--", "ls", "/photos")).split()

        await kubectl.run("cordon", master.name)
        await kubectl.apply(*gallery())
        assert await eventually(photos, TIMEOUT) == ["old.jpg"]
        await kubectl.run("uncordon", master.name)
        await eventually(lambda: kairos(cluster.laptop, "volume", "backup", "photos"), TIMEOUT)
        (nas / "photos/new.jpg").write_text("photo")

        await kairos(cluster.laptop, "node", "remove", worker.name, "--yes")
        assert await eventually(photos, TIMEOUT) == ["new.jpg", "old.jpg"]
        assert [each.name for each in nas.iterdir()] == ["photos"]
        assert "nodeAffinity" not in (await kubectl.get("pv", "photos"))["spec"]
        [volume] = json.loads(await kairos(cluster.laptop, "volume", "list", "--json"))
        assert (volume["node"], volume["problem"]) == (master.name, None)
