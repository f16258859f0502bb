"""The fake k3s's flannel on two machines, without a Kairos agent."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

from kairos_testing.k3s import install_fake_k3s
from kairos_testing.k3s.flannel import POD, TUNNEL, Node
from kairos_testing.lab import Lab, Machine, Process

pytestmark = pytest.mark.system

INTERFACE = "overlay0"
"""The `--flannel-iface`. Like a VPN interface, it can be deleted while the machine stays on the LAN."""
DEADLINE = 60.0


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    async with Lab(2, tunnel=False) as lab:
        install_fake_k3s(lab.programs, flannel=True)
        yield lab


def node(machine: Machine) -> Node:
    return Node(f"10.1.0.{machine.link.host}")


async def connect(machine: Machine, other: Machine) -> None:
    """Create a machine's end of a tunnel to the other machine, always with the same MAC address."""
    kind = f"type vxlan id 7 remote {other.ipv4} dstport 4789 dev eth0"
    await machine.run("ip", "link", "add", INTERFACE, "address", node(machine).mac, *kind.split())
    await machine.run("ip", "address", "add", f"{node(machine).address}/24", "dev", INTERFACE)
    await machine.run("ip", "link", "set", INTERFACE, "up")


async def start(lab: Lab, machine: Machine, *arguments: str) -> Process:
    own = (f"--node-ip={node(machine).address}", f"--flannel-iface={INTERFACE}", "--token=secret-token")
    return await machine.start(str(lab.programs / "k3s"), *arguments, *own)


async def has_answer(one: Machine, other: Machine) -> bool:
    """Return True if the pod on one machine can ping the pod on the other."""
    return (await one.inside(POD).run("ping", "-nc1", "-W1", node(other).pod(), check=False)).code == 0


async def until_answered(one: Machine, other: Machine) -> None:
    deadline = time.monotonic() + DEADLINE
    while not await has_answer(one, other):
        assert time.monotonic() < deadline, f"the pod of {one.name} gets no answer from that of {other.name}"
        await asyncio.sleep(0.1)


async def route(one: Machine, other: Machine) -> str:
    return (await one.run("ip", "route", "show", str(node(other).share))).stdout


async def test_deleting_the_flannel_interface_breaks_pod_traffic_until_k3s_restarts(lab: Lab) -> None:
    master, worker = lab.machines
    await asyncio.gather(connect(master, worker), connect(worker, master))
    joining = ("agent", f"--server=https://{node(master).address}:6443")
    await start(lab, master, "server")
    agent = await start(lab, worker, *joining)
    for one, other in ((worker, master), (master, worker)):
        await until_answered(one, other)
        assert f"dev {TUNNEL}" in await route(one, other)

    await worker.run("ip", "link", "delete", INTERFACE)
    await connect(worker, master)
    await worker.run("ping", "-nc1", f"-w{DEADLINE:g}", node(master).address, timeout=DEADLINE + 5)
    for _ in range(3):  # a second each, so the fake sends heartbeats meanwhile
        assert not await has_answer(master, worker)
    assert agent.is_running
    assert not worker.path(f"/sys/class/net/{TUNNEL}").exists()
    assert not await route(worker, master)

    await agent.kill()
    await start(lab, worker, *joining)
    await until_answered(worker, master)
    assert f"dev {TUNNEL}" in await route(worker, master)
