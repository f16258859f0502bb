"""Changes of `kubeadm.kubelet` with real upstream Kubernetes."""

import asyncio

import pytest
import yaml

from kairos_testing.agents import CONFIG
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]


async def until_capacity(cluster, pods):
    async def check():
        nodes = (await cluster.kubectl.get("nodes"))["items"]
        if (found := [node["status"]["capacity"]["pods"] for node in nodes]) != [str(pods)] * 2:
            raise LabError(f"the nodes take {found} pods")

    await eventually(check, TIMEOUT)


async def test_a_kubelet_setting_can_be_changed_and_removed_on_masters_and_workers(forks):
    settings = (await asyncio.to_thread(fetch_kubernetes)).settings()
    settings["kubelet"]["maxPods"] = 150
    async with cluster_of(forks, 2, kubeadm=settings) as cluster:
        await until_capacity(cluster, 150)
        cluster.laptop.path("/run/more.yaml").write_text("#cloud-config\nkubeadm: {kubelet: {maxPods: 200}}")
        await kairos(cluster.laptop, "apply", "/run/more.yaml", "--yes")
        await until_capacity(cluster, 200)
        await kairos(cluster.laptop, "apply", "--unset", "kubeadm.kubelet.maxPods", "--yes")
        await until_capacity(cluster, 150)

        for agent in cluster.agents:
            config = yaml.safe_load(agent.machine.path(CONFIG).read_text())
            del config["kubeadm"]["kubelet"]["maxPods"]
            await agent.stop()
            agent.configure(f"#cloud-config\n{yaml.safe_dump(config)}")
            await agent.start()
        await until_capacity(cluster, 110)

        async def is_gone_for_new_nodes():
            shared = await cluster.kubectl.get("configmap", "kubelet-config", "--namespace=kube-system")
            if "maxPods" in shared["data"]["kubelet"]:
                raise LabError("the ConfigMap still has maxPods")

        await eventually(is_gone_for_new_nodes, TIMEOUT)
        await cluster.until_working()
