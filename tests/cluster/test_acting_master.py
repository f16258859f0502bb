"""Another master takes over the work of one whose agent runs, but whose Kubernetes does not."""

import asyncio
import json

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.virtual import run


async def start(agent, network, site):
    agent.configure(network.cloud_config(vpn={"create": False}, site=site))
    await agent.start()
    return agent


async def until_ready(agents):
    await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 300, "a cluster")


async def zone_of_the_worker(master):
    administrator = Administrator.read(master.machine.path("/etc/rancher/k3s/k3s.yaml"))
    _, text = await master.machine.call(lambda: administrator.ask("GET", "/api/v1/nodes/worker", None))
    return json.loads(text)["metadata"]["labels"].get("topology.kubernetes.io/zone")


async def stop_each_master(lab):
    install_engine(lab)
    network = Network.new(3, 2)
    masters = [await start(Agent(await lab.add(f"node-{number}")), network, "home") for number in (1, 2, 3)]
    await until_ready(masters)
    worker = await start(Agent(await lab.add("worker")), network, "home")
    await until_ready([worker])
    zones = []
    for index, master in enumerate(masters):
        await master.machine.run("kairos", "engine", "stop")
        await worker.stop(15)
        await start(worker, network, f"site-{index}")
        await asyncio.sleep(30)
        zones.append(await zone_of_the_worker(masters[index - 1]))
        await master.machine.run("kairos", "engine", "start")
        await until_ready(masters)
    return zones


@pytest.mark.thorough
@pytest.mark.timeout(600)
def test_zones_follow_sites_while_kubernetes_is_stopped_on_any_one_master():
    assert run(stop_each_master, seed=1).result == ["site-0", "site-1", "site-2"]
