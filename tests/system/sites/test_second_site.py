"""Machines and laptops at further sites find the running cluster, with only a token and the default settings."""

import asyncio
import time

import pytest

from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.lab.site import Router
from kairos_testing.sites import TIMEOUT, Laptop, default_token, minimal_config, start_agents, until_pings, until_ready

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

KUBECTL = ("k3s", "kubectl", "get", "nodes")
thorough = pytest.mark.thorough


async def start_site(internet, token, count, **options):
    site = await internet.add_site(**options)
    return await start_agents([await site.add(f"{site.router.name}-{number}") for number in range(count)], token)


async def power_off(agents):
    await asyncio.gather(*(agent.machine.power_off() for agent in agents))


def unreachable(status):
    return [each for each in status["findings"] if each["code"] == "members-unreachable"]


@pytest.mark.parametrize(
    ("machines", "joins"), [(3, 1), pytest.param(2, 15, marks=thorough), pytest.param(3, 15, marks=thorough)]
)
async def test_a_site_that_starts_later_joins_the_running_cluster(internet, machines, joins):
    token = default_token()
    old = await start_site(internet, token, 2)
    cluster = (await until_ready(old))[0]["cluster_id"]
    for _ in range(joins):
        new = await start_site(internet, token, machines)
        seen = await until_ready(old + new)
        assert {status["cluster_id"] for status in seen} == {cluster}
        await power_off(new)  # their records stay in the DHT


@thorough
async def test_a_later_site_joins_even_if_it_has_all_the_machines_that_the_token_expects(internet):
    token = (await internet.backbone.run("kairos", "generate-token", "--nodes", "3")).stdout.strip()
    old = await start_site(internet, token, 3)
    await until_ready(old)
    new = await start_site(internet, token, 3)
    assert len({status["cluster_id"] for status in await until_ready(old + new)}) == 1


@thorough
async def test_stale_records_delay_a_new_cluster_by_at_most_three_minutes(internet):
    token = default_token()
    old = await start_site(internet, token, 2)
    await until_ready(old)
    await power_off(old)
    new = await start_site(internet, token, 2)
    reason = "the election waits for up to 3 minutes: the DHT lists 2 members that do not answer"
    await until(new, lambda seen: all(reason in each["me"]["message"] for each in seen), TIMEOUT, "the reason")
    await until(new, lambda seen: all(each["cluster_id"] for each in seen), 180, "the election")


async def test_an_unreachable_member_is_named_and_the_advised_relay_connects_it(internet):
    token = default_token()
    carrier = await internet.add_site(Router.RENUMBERING, lan="100.64.0")  # it does not connect its own customers
    agents = [agent for _ in range(2) for agent in await start_site(internet, token, 1, behind=carrier)]
    seen = await until(agents, lambda seen: all(map(unreachable, seen)), TIMEOUT, "the finding")
    [finding] = unreachable(seen[0])
    assert carrier.router.ipv4 in finding["message"]
    assert finding["commands"] == ["kairos install --relay"]
    assert "does not answer" in (await agents[0].machine.run("kairos", "doctor", check=False)).stdout

    relay = await internet.add_public("relay")
    await relay.start("kairos", "relay")  # what the installed service runs
    await agents[0].stop()
    agents[0].configure(minimal_config(token, relays=[f"{relay.ipv4}:443"]))
    await agents[0].start()
    assert not any(map(unreachable, await until_ready(agents)))


@thorough
async def test_sites_meet_through_the_ipv6_dht_if_ipv4_cannot_connect_them(internet):
    token = default_token()
    sites = [await start_site(internet, token, 1, kind=Router.SYMMETRIC, ipv6=True) for _ in range(2)]
    await until_pings([*sites[0], *sites[1]])


@pytest.mark.parametrize("trips", [1, pytest.param(10, marks=thorough)])
async def test_the_first_kubectl_in_a_new_network_succeeds(internet, trips):
    token = default_token()
    home = await internet.add_site()
    await until_ready(await start_agents([await home.add("node-1"), await home.add("node-2")], token))
    laptop = Laptop(await home.add("laptop"), token)
    await laptop.run("kairos", "get-kubeconfig", "--merge", "--timeout", "2m")
    for trip in range(trips):
        if trip % 2:  # the bridge keeps running without a network, for longer than kubectl would wait
            await laptop.machine.run("ip", "link", "delete", "eth0")
            await asyncio.sleep(50)
        else:
            await laptop.machine.power_off()
            await laptop.machine.power_on()
        await (await internet.add_site()).plug(laptop.machine)
        began = time.monotonic()
        assert "node-1" in (await laptop.run(*KUBECTL)).stdout
        print(f"trip {trip + 1}: {time.monotonic() - began:.0f} s")


@thorough
async def test_get_kubeconfig_waits_while_a_bridge_at_another_site_searches(internet):
    token = default_token()
    await until_ready(await start_site(internet, token, 2))
    bridge = Agent(await (await internet.add_site()).add("laptop"))
    bridge.configure(minimal_config(token))
    await bridge.machine.start("kairos", "bridge", "--config", CONFIG)
    [status] = await until([bridge], lambda _: True, TIMEOUT, "the bridge")
    assert "no machine has joined" not in status["verdict"]["message"]
    assert "kind: Config" in (await bridge.machine.run("kairos", "get-kubeconfig", timeout=TIMEOUT)).stdout
