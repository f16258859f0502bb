"""Agents started by tests, benchmarks or the demo contact nothing outside their lab, not even DNS."""

from __future__ import annotations

import asyncio
import os
import re
import sys
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, launch, until
from kairos_testing.isolation import ISOLATED
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[3]
RESOLVER = "nameserver 203.0.113.53\n"

WATCH = """
table inet watch {
    counter strangers { }
    chain arriving { type filter hook prerouting priority -300;
        ip daddr != { 192.168.77.0/24, 224.0.0.0/4, 255.255.255.255 } counter name strangers
        ip6 daddr != { fd77:7777:7777::/64, fe80::/10, ff00::/8 } counter name strangers
        udp dport 5351 counter name strangers
    }
}
"""
"""Counts outbound traffic at the gateway, and port mapping requests to it."""

LISTENING = 8.0
"""Seconds to watch after all agents run. Discovery starts in the first second, and retries DNS after five."""


async def strangers_asked(gateway: Machine) -> int:
    shown = await gateway.run("nft", "list", "counters")
    return int(re.findall(r"packets (\d+)", shown.stdout)[0])


async def add_watched(lab: Lab, gateway: Machine, name: str) -> Machine:
    """Add a machine whose default route and DNS server are the gateway."""
    machine = await lab.add(name)
    await machine.run("ip", "route", "replace", "default", "via", gateway.ipv4)
    await machine.run("ip", "-6", "route", "replace", "default", "via", gateway.ipv6)
    await machine.run("rm", "-f", "/etc/resolv.conf")
    machine.path("/etc/resolv.conf").write_text(RESOLVER)
    return machine


async def test_a_test_agent_with_only_a_token_contacts_no_outside_host(lab: Lab) -> None:
    gateway = await lab.add("gateway")
    gateway.path("/run/watch.nft").write_text(WATCH)
    await gateway.run("nft", "-f", "/run/watch.nft")
    kit, lone, bridge, pytests, via_run = [
        await add_watched(lab, gateway, name) for name in ("kit", "lone", "bridge", "pytests", "via-run")
    ]
    agents = await launch([kit], Network.new(2))  # as the demo and the benchmarks do

    for machine in (lone, pytests, via_run):  # as an administrator writes it
        agents.append(Agent(machine))
        agents[-1].configure(f"p2p: {{network_token: {Network.new(2).token}}}\n")
    await agents[1].start()
    await bridge.start("kairos", "bridge", env={"EDGEVPNTOKEN": Network.new(2).token})
    # Without the lab's variables: these agents get only the environment from pytest or from ./run.
    bare = ("env", *(f"--unset={name}" for name in ISOLATED))
    given = [f"{name}={os.environ[name]}" for name in ISOLATED]
    await pytests.start(*bare, *given, "kairos", "start", "--config", CONFIG)
    run_python = (f"KAIROS_VENV={sys.prefix}", f"{ROOT}/run", "python")
    await via_run.start(*bare, *run_python, "-m", "kairos_app.cli", "start", "--config", CONFIG)

    await until(agents, lambda seen: all(status["me"]["name"] for status in seen), 60, "all agents run")
    await asyncio.sleep(LISTENING)
    assert await strangers_asked(gateway) == 0

    await agents[1].stop()  # control: the gateway sees an agent that may go out; the lab has no uplink
    environment = {"KAIROS_PUBLIC_DHT": "on"}
    agents[1].process = await lone.start("kairos", "start", "--config", CONFIG, env=environment)
    async with asyncio.timeout(60):
        while not await strangers_asked(gateway):  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(0.2)
