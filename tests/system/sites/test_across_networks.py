"""Sites behind NAT routers that share only a token and the address of a DHT."""

import asyncio
import time

import pytest

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET, Agent, Network, Status, agree, install_engine, launch, until
from kairos_testing.lab import Lab
from kairos_testing.lab.site import add_site

pytestmark = pytest.mark.system

STEP = 60.0
"""Timeouts in seconds for discovery (measured: 3 to 6) and for VPN traffic (7 to 10), with room for load."""

ROUND_TRIP = 0.1
"""Round-trip time in seconds from a site to the DHT. Between sites it is twice that."""


def sees(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


async def dht(lab: Lab) -> str:
    """Start an agent of another network that serves a DHT, and return its address."""
    machine = await lab.add("dht")
    address = f"{machine.ipv4}:7373"
    await launch([machine], Network.new(9), bootstrap=[address])
    return address


@pytest.mark.timeout(240)
async def test_two_sites_behind_nat_find_each_other_through_a_dht(lab: Lab) -> None:
    install_engine(lab)
    bootstrap = await dht(lab)
    machines = [await add_site(lab, name, delay=ROUND_TRIP) for name in ("shop", "ship")]
    began = time.monotonic()
    agents = await launch(machines, Network.new(2), bootstrap=[bootstrap])
    await until(agents, lambda seen: sees(2, seen), STEP, "the sites see each other")
    print(f"gossip {time.monotonic() - began:.2f} s after the start of the agents")
    seen = await until(agents, lambda seen: all(status["me"]["address"] for status in seen), STEP, "a VPN")
    await machines[0].run("ping", "-c", "1", "-w", f"{STEP:.0f}", seen[1]["me"]["address"], timeout=2 * STEP)
    print(f"first ping {time.monotonic() - began:.2f} s after the start of the agents")


def fill(agent: Agent, count: int) -> None:
    """Set this many values of 100 bytes."""
    client = ApiClient(f"unix://{agent.machine.path(SOCKET)}", {})
    for number in range(count):
        client.put("x" * 100, "ledger", "values", f"key-{number}")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("entries", [500, pytest.param(3000, marks=pytest.mark.thorough)])  # one machine may set 3072
async def test_two_sites_behind_nat_synchronize_their_ledgers(lab: Lab, entries: int) -> None:
    """TCP cannot connect, because `add_site` drops unsolicited inbound traffic."""
    install_engine(lab)
    bootstrap = await dht(lab)
    machines = [await add_site(lab, name, delay=ROUND_TRIP) for name in ("shop", "ship")]
    network = Network.new(2)
    [full] = await launch(machines[:1], network, bootstrap=[bootstrap])
    await until([full], lambda _: True, STEP, "an answer")
    await asyncio.to_thread(fill, full, entries)
    [empty] = await launch(machines[1:], network, bootstrap=[bootstrap])
    await until([full, empty], lambda seen: sees(2, seen), STEP, "the sites see each other")
    began = time.monotonic()
    await until([full, empty], agree, STEP, "one ledger")
    print(f"{entries} entries {time.monotonic() - began:.2f} s after the sites have met")


async def test_two_sites_connect_through_a_public_member_without_any_other_server(lab: Lab) -> None:
    install_engine(lab)
    public, *sites = [await lab.add("public"), await add_site(lab, "shop"), await add_site(lab, "ship")]
    agents = await launch([public, *sites], Network.new(3), bootstrap=[f"{public.ipv4}:7373"])
    await until(agents, lambda seen: sees(3, seen), STEP, "all see each other")
