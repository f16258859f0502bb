"""A laptop that is its cluster's only node needs no LAN."""

from __future__ import annotations

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, Machine
from kairos_testing.laptop import Laptop

pytestmark = pytest.mark.system

NODES = "kubectl get --raw /api/v1/nodes"  # the fake k3s has no API discovery


async def unplug(machine: Machine) -> None:
    await machine.link.down()
    await machine.run("ip", "address", "flush", "dev", "eth0")


async def until_ready(agent: Agent) -> None:
    await until([agent], lambda seen: seen[0]["phase"] == "ready", 60, "the cluster")


@pytest.mark.thorough
@pytest.mark.parametrize("settings", [{}, {"transport": {"port": 7400}}], ids=str)
async def test_kubectl_works_after_the_lan_is_lost_and_after_a_boot_without_one(lab: Lab, settings: dict) -> None:
    install_engine(lab)
    machine = await lab.add("laptop")
    laptop = await Laptop.set_up(machine)
    network = Network.new(1, operator=True)
    agent = Agent(machine)
    agent.configure(network.cloud_config(**settings))
    await laptop.add_cluster("kairos", network, network.cloud_config(**settings))
    await agent.start()
    await until_ready(agent)
    await laptop.sh("kairos get-kubeconfig --merge --cluster kairos --timeout 60")

    await unplug(machine)
    assert "laptop" in (await laptop.sh(NODES)).stdout

    await laptop.reboot()
    await unplug(machine)
    await agent.start()
    await until_ready(agent)
    assert "laptop" in (await laptop.sh(NODES)).stdout

    address = machine.ipv4.rpartition(".")[0] + ".200"
    await machine.link.up()
    await machine.run("ip", "address", "add", f"{address}/24", "dev", "eth0")
    await eventually(lambda: machine.run("pgrep", "-f", f"tls-san={address}"), 60)
