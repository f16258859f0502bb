"""Sites with several machines reconnect after their addresses have changed."""

import asyncio

import pytest

from kairos_testing.lab.site import Router
from kairos_testing.sites import default_token, start_agents, until_pings, until_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

RECONNECT = 60.0
"""Seconds for the pings to return on a busy machine. A DHT node that gets too many queries ignores a site for 300."""


async def two_sites(internet, at_home=2, at_shop=2, kind=Router.USUAL):
    """Return both sites and all agents. The first agent is the master, at home."""
    token = default_token()
    home, shop = await internet.add_site(kind), await internet.add_site(kind)
    machines = [await home.add(f"home-{number}") for number in range(at_home)]
    machines += [await shop.add(f"shop-{number}") for number in range(at_shop)]
    agents = await start_agents(machines[:1], token, role="master")
    agents += await start_agents(machines[1:], token, role="worker")
    await until_ready(agents)
    await until_pings(agents)
    return home, shop, agents


async def test_sites_reconnect_if_the_second_router_redials_while_the_first_is_away(internet):
    home, shop, agents = await two_sites(internet)
    await shop.disconnect()
    await home.redial(pause=5)
    await shop.connect(new_address=True)
    await until_pings(agents, RECONNECT)


@pytest.mark.thorough
async def test_no_redial_of_twelve_causes_a_failover(internet):
    """A node keeps only eight addresses of a peer."""
    _, shop, agents = await two_sites(internet, at_shop=1)
    for _ in range(12):
        await asyncio.sleep(10)
        await shop.redial()
        pings = asyncio.create_task(until_pings(agents, RECONNECT))
        while not pings.done():
            await asyncio.wait([pings], timeout=2)
            nodes = await agents[0].machine.run("k3s", "kubectl", "get", "nodes", "-o", "json")
            assert "kairos.io/lost" not in nodes.stdout
        print(f"pings after {await pings:.1f} s")


@pytest.mark.thorough
async def test_eight_machines_behind_one_router_stay_within_the_limits_of_the_dht(internet):
    home, shop, agents = await two_sites(internet, at_home=8, at_shop=1)
    await shop.redial(pause=40)  # all eight search for that long
    await until_pings(agents, RECONNECT)
    await home.redial()
    await until_pings(agents, RECONNECT)


@pytest.mark.thorough
async def test_a_site_reconnects_after_a_power_cut_if_its_router_is_the_last_to_start(internet):
    _, shop, agents = await two_sites(internet, kind=Router.RENUMBERING)
    await shop.disconnect()
    for agent in agents[2:]:
        await agent.machine.power_off()
        await agent.machine.power_on()
        await shop.plug(agent.machine)
        await agent.start()
    await asyncio.sleep(60)
    await shop.connect(new_address=True)
    await until_pings(agents, RECONNECT)
    assert len({status["cluster_id"] for status in await until_ready(agents)}) == 1


@pytest.mark.thorough
async def test_a_machine_that_is_carried_to_another_site_rejoins(internet):
    _, _, agents = await two_sites(internet, at_shop=0)
    await (await internet.add_site()).plug(agents[1].machine)
    await until_pings(agents, RECONNECT)
