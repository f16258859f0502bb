"""The HA example of the Kairos documentation on real Kubernetes: three masters, no VPN, and the real kube-vip."""

import asyncio
import re

import pytest
import yaml

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes import Kubectl, Workload, selected_distribution
from kairos_testing.kubernetes.images import image_names
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.lifecycle.adapter import processes
from tests.system.engines import kube_vip_archive
from tests.system.real_cluster import ELASTIC_IP, NO_VPN, TIMEOUT, are_ready, kairos, logs_on_failure

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

KUBE_VIP = ("--namespace=kube-system", "daemonset/kube-vip-ds")


async def holders(machines):
    return [each for each in machines if f" {ELASTIC_IP}/" in (await each.run("ip", "address")).stdout]


async def signal_api_server(machine, name):
    pattern = re.compile(r"\S*(k3s[ -]server|kube-apiserver)\b")
    pids = [path.name for path, line in processes(machine) if pattern.match(line)]
    await machine.run("sh", "-c", f"kill -{name} {' '.join(pids)}")


async def test_the_elastic_ip_moves_when_its_master_loses_its_api_server_or_power(forks):
    archive = kube_vip_archive()
    distribution = await asyncio.to_thread(selected_distribution)
    async with Lab(4, forks=forks, containers=True) as lab, logs_on_failure(lab):
        nodes, laptop = list(lab.machines), await lab.add("laptop")
        token = (await kairos(laptop, "generate-token")).strip()
        p2p = {"network_token": token, "auto": {"ha": {"enable": True, "master_nodes": 2}}, **NO_VPN}
        config = {
            "p2p": {**p2p, "plugins": {"engine": distribution.engine}},
            "kubevip": {"eip": ELASTIC_IP, "image": image_names(archive)[0]},
            **distribution.sections(),
        }
        agents = [Agent(node) for node in nodes]
        for agent in agents:
            await distribution.install(agent.machine)
            await distribution.add_images(agent.machine, "kube-vip", archive.read_bytes())
            agent.configure("#cloud-config\n" + yaml.safe_dump(config))
        await asyncio.gather(*(agent.start() for agent in agents))
        seen = await until(agents, are_ready, 2 * TIMEOUT, "Kubernetes is ready")
        roles = [status["me"]["role"] for status in seen]
        assert sorted(roles) == ["master/clusterinit", "master/ha", "master/ha", "worker"]
        worker = nodes[roles.index("worker")]

        distribution.install_kubectl(laptop)
        await laptop.start("kairos", "bridge", "--network-token", token)
        kubeconfig = await eventually(lambda: kairos(laptop, "get-kubeconfig"), TIMEOUT)
        assert f"https://{ELASTIC_IP}:6443" in kubeconfig
        workload = Workload(Kubectl.with_kubeconfig(laptop, kubeconfig))
        await eventually(workload.deploy, TIMEOUT)
        await workload.until_answering([node.name for node in nodes], TIMEOUT)
        assert ELASTIC_IP not in await workload.kubectl.run("get", "nodes", "--output=wide")

        [hung] = await holders(nodes)
        await signal_api_server(hung, "STOP")

        async def has_moved():
            found = await holders(nodes)
            if len(found) != 1 or hung in found:
                raise LabError(f"the elastic IP is on {[each.name for each in found]}, and {hung.name} hangs")

        await eventually(has_moved, TIMEOUT)
        await eventually(workload.kubectl.nodes, TIMEOUT)
        others = [each for each in agents if each.machine not in (hung, worker)]
        await until(others, are_ready, TIMEOUT, "the other masters are ready")
        await signal_api_server(hung, "KILL")
        await eventually(lambda: workload.kubectl.run("rollout", "restart", *KUBE_VIP), TIMEOUT)
        await eventually(lambda: workload.kubectl.run("rollout", "status", "--timeout=20s", *KUBE_VIP), TIMEOUT)
        await until(agents, are_ready, TIMEOUT, "all masters are ready again")
        await eventually(workload.kubectl.nodes, TIMEOUT)

        [first] = await holders(nodes)
        await first.power_off()
        nodes.remove(first)
        address = await eventually(lambda: workload.add_service("new"), TIMEOUT)

        async def worker_knows_the_new_service():
            if await workload.fetch(worker.name, address) is None:
                raise LabError("the new Service does not answer")

        await eventually(worker_knows_the_new_service, TIMEOUT)
        [second] = await holders(nodes)
        assert second is not worker
