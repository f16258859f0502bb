"""Machines that share only a token find each other through the public DHT.

The DHT is made of libtorrent nodes on one lab machine, and the bootstrap host names resolve to them. The lab has no
uplink, so it is safe to enable the public DHT here.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.dht import NODES, serve_dht
from kairos_testing.lab.site import add_site

pytestmark = pytest.mark.system

ENTRIES = {"dht.libtorrent.org": 1, "dht.transmissionbt.com": 2, "router.bt.ouinet.work": 3}
"""The plugin's bootstrap hosts, and the numbers of the lab's nodes that replace them."""

ROUND_TRIP = 0.1
"""Round-trip time in seconds from a site to the DHT. Between sites it is twice that."""

STEP = 60.0
"""Timeouts in seconds for discovery (measured: 5) and for VPN traffic (8), with room for load."""


async def add_public_dht(lab: Lab) -> Machine:
    """Start the machine that runs all DHT nodes, and wait until they know each other."""
    machine = await lab.add("mainline")
    await serve_dht(machine)
    return machine


async def show_the_way(router: Machine, machine: Machine, dht: Machine) -> None:
    """Let a machine behind a router reach the DHT and resolve its bootstrap hosts."""
    await router.run("ip", "route", "add", "198.18.0.0/16", "via", dht.ipv4)
    with machine.path("/etc/hosts").open("a") as hosts:
        hosts.writelines(f"198.18.{number}.1 {name}\n" for name, number in ENTRIES.items())


async def start(machines: list[Machine], network: Network) -> list[Agent]:
    """Start agents with only a token and the public DHT enabled."""
    agents = [Agent(machine) for machine in machines]
    for agent in agents:
        agent.configure(network.cloud_config(disable_dht=False))
    environment = {"KAIROS_PUBLIC_DHT": "on"}
    started = [agent.machine.start("kairos", "start", "--config", CONFIG, env=environment) for agent in agents]
    for agent, process in zip(agents, await asyncio.gather(*started), strict=True):
        agent.process = process
    return agents


def sees(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


async def meet(machines: list[Machine]) -> tuple[float, float]:
    """Start agents, and return the seconds until they see each other, and until the first ping through the VPN."""
    began = time.monotonic()
    agents = await start(machines, Network.new(len(machines)))
    await until(agents, lambda seen: sees(len(machines), seen), STEP, "the sites see each other")
    gossip = time.monotonic() - began
    seen = await until(agents, lambda seen: all(status["me"]["address"] for status in seen), STEP, "a VPN")
    await machines[0].run("ping", "-c1", "-i0.2", f"-w{STEP:.0f}", seen[1]["me"]["address"], timeout=2 * STEP)
    return gossip, time.monotonic() - began


async def harm(lab: Lab, dht: Machine) -> None:
    """Block a third of the DHT nodes, and drop 5 % of all inbound packets."""
    silent = ", ".join(f"198.18.{number}.1" for number in range(2, NODES // 3 + 2))
    rules = f"table ip harm {{ chain input {{ type filter hook input priority 0; ip daddr {{ {silent} }} drop; }}; }}\n"
    dht.path("/run/harm.nft").write_text(rules)
    await dht.run("nft", "-f", "/run/harm.nft")
    for machine in lab.machines:
        await machine.link.loss(5)


async def make_sites(lab: Lab, *names: str) -> tuple[Machine, list[Machine], list[Machine]]:
    """Return the DHT's machine, the sites' machines and their routers."""
    install_engine(lab)
    dht, sites, routers = await add_public_dht(lab), [], []
    for name in names:
        sites.append(await add_site(lab, name, delay=ROUND_TRIP))
        routers.append(lab.machines[-1])
        await show_the_way(routers[-1], sites[-1], dht)
    return dht, sites, routers


async def translate(router: Machine, how: str) -> None:
    """Change a router's NAT for UDP. `how` is what follows `masquerade` (nft(8), NAT statements)."""
    rules = f"""
        add table ip router
        flush chain ip router outside
        add rule ip router outside oifname eth0 meta l4proto udp masquerade {how}
        add rule ip router outside oifname eth0 masquerade
    """
    router.path("/run/translate.nft").write_text(rules)
    await router.run("nft", "-f", "/run/translate.nft")


async def published(site: Machine) -> str:
    """Return the `peers` entries that a machine knows."""
    return (await site.run("kairos", "ledger", "get", "peers", check=False)).stdout


async def until_true(holds: Callable[[], Awaitable[bool]]) -> float:
    """Wait for a condition, and return the seconds that took. Raises TimeoutError."""
    began = time.monotonic()
    async with asyncio.timeout(STEP):
        while not await holds():  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(0.5)
    return time.monotonic() - began


@pytest.mark.smoke("discovery_dht")
@pytest.mark.timeout(240)
async def test_two_sites_connect_with_only_a_token(lab: Lab) -> None:
    _, sites, _ = await make_sites(lab, "shop", "ship")
    gossip, ping = await meet(sites)
    print(f"gossip {gossip:.2f} s, first ping {ping:.2f} s after the start of the agents")


@pytest.mark.timeout(240)
@pytest.mark.thorough
async def test_discovery_works_with_packet_loss_and_a_third_of_the_dht_down(lab: Lab) -> None:
    dht, sites, _ = await make_sites(lab, "shop", "ship")
    await harm(lab, dht)
    gossip, ping = await meet(sites)
    print(f"with faults: gossip {gossip:.2f} s, first ping {ping:.2f} s after the start of the agents")


@pytest.mark.timeout(240)
@pytest.mark.thorough
async def test_sites_connect_through_routers_that_do_not_preserve_ports(lab: Lab) -> None:
    _, sites, routers = await make_sites(lab, "shop", "ship")
    for number, router in enumerate(routers):
        first = 41000 + 10 * number
        ports = f"7373 : {first}, 1024-7372 : {first + 1}, 7374-65535 : {first + 1}"
        await translate(router, f"to :udp sport map {{ {ports} }}")
    gossip, ping = await meet(sites)
    print(f"other ports: gossip {gossip:.2f} s, first ping {ping:.2f} s after the start of the agents")


@pytest.mark.timeout(240)
@pytest.mark.thorough
async def test_members_learn_the_routers_public_address_and_its_changes(lab: Lab) -> None:
    dht, [site], [router] = await make_sites(lab, "shop")
    [agent] = await start([site], Network.new(2))
    await until([agent], lambda _: True, STEP, "the agent runs")

    async def names(address: str) -> bool:
        return f"{address}:7373" in await published(site)

    await until_true(lambda: names(router.ipv4))
    for command in (
        f"ip address delete {router.ipv4}/24 dev eth0",
        "ip address add 192.168.77.200/24 dev eth0",
        f"ip route replace 198.18.0.0/16 via {dht.ipv4}",
    ):
        await router.run(*command.split())
    seconds = await until_true(lambda: names("192.168.77.200"))
    print(f"the new address is published {seconds:.1f} s after the change")
    assert not await names(router.ipv4)


@pytest.mark.timeout(240)
@pytest.mark.thorough
async def test_doctor_reports_a_symmetric_nat(lab: Lab) -> None:
    _, [site], [router] = await make_sites(lab, "shop")
    await translate(router, "random,fully-random")
    [agent] = await start([site], Network.new(2))

    async def is_told() -> bool:
        seen = await agent.status()
        return seen is not None and "a different port for each destination" in seen["nat"]

    await until_true(is_told)
    told = (await site.run("kairos", "doctor", check=False)).stdout
    assert "note   NAT: the external address is" in told
    assert "7373" not in await published(site) or router.ipv4 not in await published(site)
