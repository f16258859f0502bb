"""Sites that can reach each other only through a relay, and share the token and the relay's address."""

import asyncio
import json
import time

import pytest

from kairos_testing.agents import Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine, Process
from kairos_testing.lab.site import Router, add_neighbour, add_site, configure_router

pytestmark = pytest.mark.system

STEP = 60.0
"""Timeout in seconds for each step. A step takes a few seconds on an idle machine."""

PORT = 7443


def sees(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


async def relay(machine: Machine) -> Process:
    return await machine.start("kairos", "relay", "--listen", f"0.0.0.0:{PORT}", log="relay")


async def ping(machine: Machine, address: str) -> None:
    await machine.run("ping", "-c", "1", "-w", f"{STEP:.0f}", address, timeout=2 * STEP)


@pytest.mark.smoke("discovery_relay")
@pytest.mark.timeout(240)
@pytest.mark.parametrize("router", [Router.NO_UDP, Router.SYMMETRIC])
async def test_two_sites_without_a_direct_path_form_one_network(lab: Lab, router: Router) -> None:
    install_engine(lab)
    public = await lab.add("public")
    await relay(public)
    machines = [await add_site(lab, name, router=router) for name in ("shop", "ship")]
    began = time.monotonic()
    agents = await launch(machines, Network.new(2), relays=[f"{public.ipv4}:{PORT}"])
    await until(agents, lambda seen: sees(2, seen), STEP, "the sites see each other")
    print(f"gossip {time.monotonic() - began:.2f} s after the start of the agents")
    seen = await until(agents, lambda seen: all(status["me"]["address"] for status in seen), STEP, "a VPN")
    shop, ship = (status["me"]["address"] for status in seen)
    await asyncio.gather(ping(machines[0], ship), ping(machines[1], shop))
    print(f"first ping {time.monotonic() - began:.2f} s after the start of the agents")


@pytest.mark.timeout(240)
@pytest.mark.thorough
async def test_a_machine_uses_the_relay_that_its_neighbour_advertises(lab: Lab) -> None:
    install_engine(lab)
    public = await lab.add("public")
    await relay(public)
    shop, ship = [await add_site(lab, name, router=Router.NO_UDP) for name in ("shop", "ship")]
    untold, network = await add_neighbour(lab, "shop", "untold", 3), Network.new(3)
    told = await launch([shop, ship], network, relays=[f"{public.ipv4}:{PORT}"])
    agents = [*told, *await launch([untold], network)]
    seen = await until(agents, lambda seen: sees(3, seen) and all(s["me"]["address"] for s in seen), STEP, "a VPN")
    await ping(untold, seen[1]["me"]["address"])
    said, wanted, deadline = "", f"{public.ipv4}:{PORT} answers", time.monotonic() + STEP
    while wanted not in said and time.monotonic() < deadline:  # until its next check, the neighbour relays for it
        await asyncio.sleep(2)
        said = " ".join((await untold.run("kairos", "doctor", check=False)).stdout.split())
    assert wanted in said
    await told[0].stop()
    await until(agents[1:], lambda seen: sees(2, seen), STEP, "the sites see each other without the neighbour")


async def paths(machines: list[Machine]) -> list[str]:
    """Return how the VPN of each machine reaches the other."""
    shown = [await machine.run("kairos", "vpn", "peers", "--json") for machine in machines]
    return [peer["path"] for output in shown for peer in json.loads(output.stdout)]


async def until_paths(machines: list[Machine], wanted: str) -> float:
    """Wait until the VPN uses the wanted kind of path, and return the seconds that took."""
    began = time.monotonic()
    async with asyncio.timeout(STEP):
        while any(not (path or "").startswith(wanted) for path in await paths(machines)):  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(0.2)
    return time.monotonic() - began


@pytest.mark.timeout(400)
@pytest.mark.thorough
async def test_the_vpn_prefers_a_direct_path_and_falls_back_to_the_relay(lab: Lab) -> None:
    install_engine(lab)
    public = await lab.add("public")
    process = await relay(public)
    await launch([public], Network.new(9), bootstrap=[f"{public.ipv4}:7373"])
    names = ("shop", "ship")
    machines = [await add_site(lab, name, router=Router.NO_UDP) for name in names]
    agents = await launch(machines, Network.new(2), relays=[f"{public.ipv4}:{PORT}"], bootstrap=[f"{public.ipv4}:7373"])
    seen = await until(agents, lambda seen: sees(2, seen) and all(s["me"]["address"] for s in seen), STEP, "a VPN")
    address = seen[1]["me"]["address"]
    await ping(machines[0], address)
    assert await until_paths(machines, "relay") < STEP
    for router, wanted in ((Router.USUAL, "direct"), (Router.NO_UDP, "relay")):
        for name in names:
            await configure_router(lab, name, router)
        began = time.monotonic()
        await until_paths(machines, wanted)
        print(f"{wanted} after {time.monotonic() - began:.1f} s")
        await ping(machines[0], address)
        print(f"ping after {time.monotonic() - began:.1f} s")
    await process.kill()
    await asyncio.sleep(2)
    await relay(public)
    began = time.monotonic()
    await ping(machines[0], address)
    print(f"ping {time.monotonic() - began:.1f} s after the relay has started again")
    await until(agents, lambda seen: sees(2, seen), STEP, "the sites see each other again")
    print(f"gossip {time.monotonic() - began:.1f} s after the relay has started again")


@pytest.mark.thorough
@pytest.mark.timeout(240)
async def test_an_administrator_reaches_the_cluster_from_a_network_that_blocks_udp(lab: Lab) -> None:
    install_engine(lab)
    public = await lab.add("public")
    await relay(public)
    shop, hotel = [await add_site(lab, name, router=Router.NO_UDP) for name in ("shop", "hotel")]
    network, where = Network.new(1), f"{public.ipv4}:{PORT}"
    agents = await launch([shop], network, relays=[where])
    [seen] = await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "a cluster")
    await hotel.start("kairos", "bridge", "--relay", where, env={"KAIROS_TOKEN": network.token})
    await ping(hotel, seen["me"]["address"])
    deadline = time.monotonic() + STEP  # the kubeconfig arrives by gossip, possibly after the VPN is up
    while (shown := await hotel.run("kairos", "get-kubeconfig", check=False)).code:
        assert time.monotonic() < deadline, shown.stderr
        await asyncio.sleep(0.2)
    assert "clusters:" in shown.stdout
