"""Several sites that are cut off from each other for a while, or from the beginning."""

import asyncio
import time

import pytest

from kairos_testing.agents import Network, Status, install_engine, launch, statuses, until
from kairos_testing.demo import make_sites, rendezvous
from kairos_testing.demo.sites import site_settings
from kairos_testing.lab import Lab
from kairos_testing.lab.site import Router, add_neighbour, add_site
from kairos_testing.mesh import reach

STEP = 60.0
CUT = 60.0
ROUTERS = {"home": Router.USUAL, "carrier": Router.SYMMETRIC, "office": Router.NO_UDP}


MEET = 120.0
"""Timeout in seconds for two groups to find each other. Measured: 11 to 28."""

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(400)]  # each waits for a minute


def sees(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


def phases(seen: list[Status]) -> list[str]:
    return sorted(status["phase"] for status in seen)


def is_whole(seen: list[Status]) -> bool:
    return sees(6, seen) and all(status["me"]["address"] for status in seen)


async def test_sites_reconnect_within_ten_seconds_after_a_one_minute_outage(lab: Lab) -> None:
    install_engine(lab)
    machines, public = await make_sites(lab, 3, ROUTERS)
    agents = await launch(machines, Network.new(6), **site_settings(public))
    seen = await until(agents, is_whole, STEP, "one network")
    addresses = {agent.machine: status["me"]["address"] for agent, status in zip(agents, seen, strict=True)}
    await reach(addresses, STEP)
    routers = [machine for machine in lab.machines if machine.name.endswith("-router")]
    await asyncio.gather(*(router.link.down() for router in routers))
    await asyncio.sleep(CUT)
    assert not is_whole([status for status in await statuses(agents) if status])
    await asyncio.gather(*(router.link.up() for router in routers))
    began = time.monotonic()
    await reach(addresses, STEP)
    print(f"all pings {time.monotonic() - began:.1f} s after the cut")
    await until(agents, is_whole, STEP, "one network again")
    seconds = time.monotonic() - began
    print(f"as before {seconds:.1f} s after the cut")
    assert seconds < 10


@pytest.mark.parametrize("minimum", [2, 3])
async def test_separately_started_sites_end_up_with_one_active_cluster(lab: Lab, minimum: int) -> None:
    install_engine(lab)
    public = await lab.add("public")
    bootstrap = rendezvous(public)["bootstrap"]
    await public.start("kairos", "relay", log="relay")
    groups = []
    for site in ("shop-1", "ship-1"):
        groups.append([await add_site(lab, site, delay=0.05), await add_neighbour(lab, site, f"{site[:4]}-2", 3)])
    routers = [machine for machine in lab.machines if machine.name.endswith("-1")]
    await asyncio.gather(*(router.link.down() for router in routers))
    network = Network.new(minimum)
    agents = [agent for group in groups for agent in await launch(group, network, bootstrap=bootstrap)]
    await until(agents, lambda seen: sees(2, seen), STEP, "two groups")
    await asyncio.sleep(CUT)
    apart = {status["cluster_id"] for status in await statuses(agents) if status}
    assert len(apart) == (2 if minimum == 2 else 1)
    await asyncio.gather(*(router.link.up() for router in routers))
    began = time.monotonic()
    await until(agents, lambda seen: sees(4, seen), MEET, "the groups have met")
    print(f"met {time.monotonic() - began:.1f} s after the cut")

    def is_one_cluster(seen):
        return phases(seen) == ["ready"] * 4 and len({status["cluster_id"] for status in seen}) == 1

    await until(agents, is_one_cluster, 2 * STEP, "one cluster")  # if both groups have elected, one gives way
