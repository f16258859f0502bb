"""Machines behind symmetric NAT connect through ports that their routers forward."""

from __future__ import annotations

import asyncio
import json
import signal
import time
from collections.abc import Callable

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.site import Router, add_site, serve_port_control

pytestmark = pytest.mark.system

STEP = 60.0
"""Timeouts in seconds for discovery (measured: 2) and for VPN traffic (3), with room for load."""

MAY_ASK = {"KAIROS_PORTMAP": "on"}
ONLY_PORTMAP = {"discovery": ["portmap"]}
"""Enables port mapping, for machines behind a lab router."""

REAL_ROUTER = """
ext_ifname=eth0
listening_ip=inside
enable_natpmp=yes
enable_upnp=no
uuid=00000000-0000-0000-0000-000000000000
allow 1024-65535 192.168.1.0/24 1024-65535
"""
"""The configuration of miniupnpd, which many routers run."""


async def dht(lab: Lab) -> str:
    """Start an agent of another network that serves a DHT, and return its address."""
    machine = await lab.add("dht")
    address = f"{machine.ipv4}:7373"
    await launch([machine], Network.new(9), bootstrap=[address])
    return address


async def start(machines: list[Machine], network: Network, **p2p: object) -> list[Agent]:
    """Start agents that may ask their routers for ports."""
    agents = [Agent(machine) for machine in machines]
    for agent in agents:
        agent.configure(network.cloud_config(**p2p))
        agent.process = await agent.machine.start("kairos", "start", "--config", CONFIG, env=MAY_ASK)
    return agents


def sees(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


async def eventually(machine: Machine, holds: Callable[[str], bool], *command: str) -> str:
    """Repeat a command until its output satisfies the condition, and return the output."""
    deadline = time.monotonic() + STEP
    while not holds(shown := (await machine.run(*command, check=False)).stdout):
        assert time.monotonic() < deadline, shown
        await asyncio.sleep(0.2)
    return shown


async def forwarded(router: Machine, count: int) -> None:
    """Wait until a router forwards this many ports."""
    await eventually(router, lambda shown: shown.count("dnat to") == count, "nft", "list", "ruleset")


@pytest.mark.smoke("discovery_portmap")
@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    "only_nat_pmp", [False, pytest.param(True, marks=pytest.mark.thorough)], ids=["pcp", "nat-pmp"]
)
async def test_two_sites_behind_symmetric_nat_get_a_direct_vpn_path_through_port_mapping(
    lab: Lab, only_nat_pmp: bool
) -> None:
    install_engine(lab)
    bootstrap = await dht(lab)
    machines = []
    for name in ("shop", "ship"):
        machines.append(await add_site(lab, name, router=Router.SYMMETRIC))
        await serve_port_control(lab, name, only_nat_pmp=only_nat_pmp)
    began = time.monotonic()
    agents = await start(machines, Network.new(2), bootstrap=[bootstrap])
    await until(agents, lambda seen: sees(2, seen), STEP, "the sites see each other")
    print(f"gossip {time.monotonic() - began:.2f} s after the start of the agents")
    seen = await until(agents, lambda seen: all(status["me"]["address"] for status in seen), STEP, "a VPN")
    await machines[0].run("ping", "-c1", "-i0.2", f"-w{STEP:.0f}", seen[1]["me"]["address"], timeout=2 * STEP)
    print(f"first ping {time.monotonic() - began:.2f} s after the start of the agents")

    def is_direct(shown: str) -> bool:
        return [(peer["path"] or "").partition(" ")[0] for peer in json.loads(shown)] == ["direct"]

    await eventually(machines[0], is_direct, "kairos", "vpn", "peers", "--json")
    protocol = "NAT-PMP" if only_nat_pmp else "PCP"
    told = await eventually(machines[0], lambda shown: " forwards " in shown, "kairos", "doctor")
    [line] = [line for line in told.splitlines() if "router:" in line]
    print(line)
    assert f"192.168.1.1 forwards {lab.machines[1].ipv4}:7373 (UDP, TCP)" in line
    assert f"by {protocol}" in line


@pytest.mark.thorough
async def test_an_agent_releases_its_port_mappings_on_exit_and_renews_them_after_a_crash(lab: Lab) -> None:
    site = await add_site(lab, "shop")
    await serve_port_control(lab, "shop")
    [router], network = lab.machines, Network.new(2)
    [agent] = await start([site], network, plugins=ONLY_PORTMAP)
    await forwarded(router, 3)  # gossip by UDP and TCP, and the VPN
    await agent.stop()
    await forwarded(router, 3)
    [agent] = await start([site], network, plugins=ONLY_PORTMAP)
    await eventually(site, lambda shown: "(UDP, TCP) and" in shown, "kairos", "doctor")
    await agent.stop(signal.SIGTERM)
    await forwarded(router, 0)


async def test_doctor_reports_that_miniupnpd_refuses_mappings_on_a_private_address(lab: Lab) -> None:
    site = await add_site(lab, "shop")
    [router] = lab.machines
    router.path("/run/miniupnpd.conf").write_text(REAL_ROUTER)
    server = await router.start("miniupnpd", "-d", "-f", "/run/miniupnpd.conf", "-P", "/run/miniupnpd.pid")
    async with asyncio.timeout(STEP):
        while "Listening for NAT-PMP/PCP" not in server.last_lines():  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(0.1)
    await start([site], Network.new(2), plugins=ONLY_PORTMAP)
    await eventually(
        site, lambda shown: "192.168.1.1 refuses to forward ports: NO_RESOURCES" in shown, "kairos", "doctor"
    )
    assert "UPnP permission rule 0 matched : port mapping accepted" in server.last_lines(), "it has understood us"
