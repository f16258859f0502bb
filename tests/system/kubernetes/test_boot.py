"""Boots in which the init system starts k3s before the agent has created the VPN interface, or much later."""

from __future__ import annotations

import asyncio
import time
import uuid

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.k3s.flannel import POD, Node
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

FORMED = 60.0

WAIT_ONLINE = "[Unit]\nBefore=k3s.service\n[Service]\nType=oneshot\nExecStart=sleep infinity\n"
"""Delays k3s, as systemd-networkd-wait-online does if a port has no cable."""


def are_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def reboot(machine: Machine) -> None:
    """Power-cycle a machine. It shares the host's kernel, so a new boot ID is mounted over the host's."""
    await machine.power_off()
    await machine.power_on()
    machine.path("/run/boot_id").write_text(f"{uuid.uuid4()}\n")
    await machine.run("mount", "--bind", "/run/boot_id", "/proc/sys/kernel/random/boot_id")


async def start_k3s(machine: Machine, service: str, words: str) -> None:
    """Start k3s from the last boot's files, as an init system does, and wait for a message in its log."""
    log = machine.path(f"/var/log/{service}.log")
    log.write_text("")
    await machine.run("kairos", "engine", "start")
    deadline = time.monotonic() + FORMED
    while words not in log.read_text():
        assert time.monotonic() < deadline, log.read_text()
        await asyncio.sleep(0.1)


async def boot_master(machine: Machine) -> None:
    """Boot up to the agent's start. A k3s server exits if its interface is missing."""
    await reboot(machine)
    await start_k3s(machine, "k3s", "unable to find interface")


async def boot_worker(machine: Machine) -> None:
    """Boot up to the agent's start. A k3s agent waits for its server if its interface is missing."""
    await reboot(machine)
    await start_k3s(machine, "k3s-agent", "Failed to validate connection to cluster")


async def pod_of(agent: Agent) -> str:
    shown = await agent.machine.run("ip", "-4", "-o", "address", "show", "dev", "kairos0")
    return Node(shown.stdout.split()[3].partition("/")[0]).pod()


async def until_pods_talk(one: Agent, other: Agent) -> None:
    address, deadline = await pod_of(other), time.monotonic() + FORMED
    while (await one.machine.inside(POD).run("ping", "-nc1", "-W1", address, check=False)).code:
        assert time.monotonic() < deadline, f"the pod of {one.name} gets no answer from that of {other.name}"
        await asyncio.sleep(0.1)


@pytest.mark.thorough
async def test_pods_recover_after_a_boot_in_which_k3s_started_before_the_vpn_interface(lab: Lab) -> None:
    install_engine(lab, flannel=True)
    await asyncio.gather(lab.add("node-1"), lab.add("node-2"))
    agents = await launch(lab.machines, Network.new(2))
    seen = await until(agents, are_ready, FORMED, "a cluster")
    master, worker = agents if seen[0]["me"]["role"] == "master" else reversed(agents)
    for boot, agent, other in ((boot_worker, worker, master), (boot_master, master, worker)):
        await boot(agent.machine)
        await agent.start()
        await until(agents, are_ready, FORMED, f"the cluster after {boot.__name__}")
        await until_pods_talk(agent, other)


async def test_k3s_counts_as_starting_while_systemd_waits_for_the_network() -> None:
    async with Lab(1, systemd=True) as lab:
        install_fake_k3s(lab.programs)
        [machine] = lab.machines
        agent = Agent(machine)
        agent.configure(Network.new(1).cloud_config())
        machine.path("/etc/systemd/system/wait-online.service").write_text(WAIT_ONLINE)
        await machine.run("systemctl", "start", "--no-block", "wait-online")
        await machine.run("kairos", "install")
        await machine.run("sh", "-c", "until systemctl list-jobs | grep -q k3s.service; do sleep 0.2; done")
        await until([agent], lambda seen: "k3s is starting" in str(seen[0]), FORMED, "a starting k3s")
        await machine.run("systemctl", "stop", "wait-online")
        await until([agent], are_ready, FORMED, "a ready k3s")
