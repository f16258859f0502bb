"""The `wireguard` network plugin on Debian's kernel: two nodes that use it share a VPN with one that uses `vpn`.

Speed is not tested: without KVM, these VMs are a hundred times slower than the host.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from itertools import permutations
from pathlib import Path

import pytest
import pytest_asyncio

from kairos_testing.agents import Network, Status, until
from kairos_testing.lab import LabError
from kairos_testing.vm import VirtualAgent, VirtualLab, VirtualMachine

pytestmark = [pytest.mark.vm, pytest.mark.asyncio(loop_scope="module"), pytest.mark.timeout(1200)]

ROOT = Path(__file__).parents[2]
UNIT = """[Service]
ExecStart=/usr/local/bin/kairos start
[Install]
WantedBy=multi-user.target
"""
NETWORKS = {"kernel-1": "wireguard", "kernel-2": "wireguard", "other": "vpn"}
FORMED = 600.0
"""Timeout in seconds for the VPN to come up. Without KVM, starting Python takes most of it."""

CHECK = """
import asyncio
from kairos_testing.networks import check_network
from kairos_net_wireguard import WireGuardNetwork
asyncio.run(check_network(WireGuardNetwork))
"""

WALL = """
table inet wall {{
    chain input {{ type filter hook input priority 0; {family} saddr {address} udp dport != 7373 drop; }}
    chain output {{ type filter hook output priority 0; {family} daddr {address} udp dport != 7373 drop; }}
}}
"""
"""Blocks all datagrams to and from an address, except gossip."""


def vpn_of(status: Status) -> Status:
    """Return a node's VPN counters, for either network plugin."""
    networks = status["networks"]
    found: Status = networks.get("wireguard") or networks.get("vpn") or {}
    return found


def is_whole(seen: Sequence[Status]) -> bool:
    return all(vpn_of(status).get("sessions") == len(NETWORKS) - 1 for status in seen)


async def form(agents: Sequence[VirtualAgent]) -> Sequence[Status]:
    """Wait until every pair of nodes has a session. Raises LabError, with the journals."""
    try:
        return await until(agents, is_whole, FORMED, "sessions between all")
    except LabError as error:
        journals = [f"== {agent.name}\n{await agent.machine.journal('kairos')}" for agent in agents]
        raise LabError("\n".join([str(error), *journals])) from None


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agents() -> AsyncIterator[list[VirtualAgent]]:
    """Three nodes of one network without Kubernetes."""
    projects = [ROOT, *sorted(path.parent for path in ROOT.glob("plugins/*/pyproject.toml"))]
    async with VirtualLab(projects) as lab:
        made = [VirtualAgent(machine, UNIT) for machine in await lab.boot(*NETWORKS)]
        network = Network.new(len(NETWORKS))
        for agent in made:
            await agent.install(network.cloud_config(role="none", plugins={"networks": [NETWORKS[agent.name]]}))
        await asyncio.gather(*(agent.start() for agent in made))
        yield made


async def link(machine: VirtualMachine) -> Status:
    """Return the tunnel's interface as the kernel describes it."""
    [found] = json.loads((await machine.run("ip", "-json", "-details", "link", "show", "kairos0")).stdout)
    kind: Status = found
    return kind


async def check_pings(agents: Sequence[VirtualAgent], seen: Sequence[Status]) -> None:
    """Each node pings each other one through the tunnel, with the largest packets that fit it."""
    for one, other in permutations(range(len(agents)), 2):
        address = seen[other]["me"]["address"]
        answer = await agents[one].machine.run("ping", "-n", "-c5", "-W10", "-s1392", "-Mdo", address, check=False)
        assert " 0% packet loss" in answer.stdout, f"{agents[one].name} - {agents[other].name}: {answer.stdout}"


async def test_every_pair_of_machines_pings_both_ways_through_the_tunnel(agents: list[VirtualAgent]) -> None:
    await check_pings(agents, await form(agents))
    kinds = [(await link(agent.machine))["linkinfo"]["info_kind"] for agent in agents]
    assert kinds == ["wireguard", "wireguard", "tun"]
    shown = await agents[0].machine.run("wg", "show", "kairos0", "latest-handshakes")
    assert len([row for row in shown.stdout.splitlines() if int(row.split()[1])]) == len(agents) - 1


async def test_a_restarted_agent_takes_over_the_wireguard_interface_of_a_killed_one(agents: list[VirtualAgent]) -> None:
    killed, other = agents[0].machine, agents[2]
    before = (await link(killed))["ifindex"]
    seen = await form(agents)
    await killed.run("systemctl", "kill", "--signal=KILL", "kairos")
    answer = await other.machine.run("ping", "-n", "-c3", "-W10", seen[0]["me"]["address"])
    assert " 0% packet loss" in answer.stdout, "nobody but the kernel carries the packets"
    await killed.run("systemctl", "restart", "kairos")
    await check_pings(agents, await form(agents))
    assert (await link(killed))["ifindex"] == before


async def test_the_wireguard_network_passes_the_conformance_checks(agents: list[VirtualAgent]) -> None:
    machine = agents[0].machine
    await machine.run("ip", "netns", "add", "check")
    await machine.run("ip", "netns", "exec", "check", "python3", "-W", "error", "-c", CHECK, timeout=300)


async def test_an_agent_without_kubernetes_deletes_the_interface_on_exit(agents: list[VirtualAgent]) -> None:
    machine = agents[1].machine
    await machine.run("systemctl", "stop", "kairos", timeout=120)
    assert (await machine.run("ip", "link", "show", "kairos0", check=False)).code != 0


async def endpoint(machine: VirtualMachine, key: str) -> str:
    """Return the address at which the kernel reaches a peer."""
    rows = (await machine.run("wg", "show", "kairos0", "endpoints")).stdout.splitlines()
    return dict(row.split("\t") for row in rows)[key].rpartition(":")[0].strip("[]")


async def test_the_next_endpoint_is_tried_if_the_first_does_not_answer(agents: list[VirtualAgent]) -> None:
    one, other = agents[1].machine, agents[0].machine
    await one.run("systemctl", "start", "kairos", timeout=120)
    await form(agents)
    key = (await other.run("wg", "show", "kairos0", "public-key")).stdout.strip()
    before = await endpoint(one, key)
    # Gossip still works at this address, so it remains the first endpoint to try.
    await one.run("nft", "-f", "-", stdin=WALL.format(family="ip6" if ":" in before else "ip", address=before))
    await one.run("systemctl", "restart", "kairos", timeout=120)
    await check_pings(agents, await form(agents))
    assert await endpoint(one, key) != before
