"""Real agents in virtual time: a larger site starts later without a connection, and forms a second cluster."""

import asyncio

import pytest

from kairos_core.cluster.generations.continuation import CATCH_UP
from kairos_testing.agents import Network, install_engine, launch
from tests.cluster.two_sites import KEY, finding, follow_advice, form, meet, separated, until_all_in, use
from tests.virtual_runs import run

HOUR = 3600
DAY = 86400
SETTLE = 10
KEPT = ["others-fenced-off"] * 2 + ["fenced-off"] * 3
OPEN = ["cluster-disputed"] * 5

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(1500)]


async def two_clusters(lab, network, lead=60, clock_error=0):
    install_engine(lab)
    first, second = await separated(lab)
    home = await form(first, network)
    await lab.pass_time(lead, jump=DAY / 2)
    for machine in second:
        machine.set_clock_error(clock_error)
    shop = await form(second, network)
    await use(home)
    await use(shop)
    return home, shop


async def check_codes(agents, expected):
    found = [await finding(agent) for agent in agents]
    assert [each["code"] for each in found] == expected, found


async def reboot(agents):
    for agent in agents:
        await agent.machine.power_off()
    for agent in agents:
        await agent.machine.power_on()
        await agent.start()


async def keep(lab, name, has_key):
    network = Network.new(2, operator=has_key)
    home, shop = await two_clusters(lab, network)
    agents = home.agents + shop.agents
    kept = home if name == "home" else shop
    await meet(lab, agents, SETTLE)
    await check_codes(agents, OPEN if has_key else KEPT)
    message = (await finding(agents[-1]))["message"]
    assert "min ago) on home-0 and home-1; " in message, message
    if has_key:
        kept.agents[0].machine.path(*KEY.values()).write_text(network.operator_key)
        await follow_advice(agents[1], kept, agents)
    await follow_advice(agents[1], kept, agents)
    await until_all_in(kept, agents)
    await check_codes(agents, [""] * 5)


@pytest.mark.parametrize("has_key", [False, pytest.param(True, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("name", ["home", pytest.param("shop", marks=pytest.mark.thorough)])
def test_the_advice_keeps_either_cluster(name, has_key):
    run(keep, name, has_key)


async def clocks_in_the_past(lab, is_rebooted):
    home, shop = await two_clusters(lab, Network.new(2), clock_error=-400 * DAY)
    agents = home.agents + shop.agents
    for agent in shop.agents:
        if is_rebooted:
            await agent.machine.power_off()
        agent.machine.set_clock_error(0)
    if is_rebooted:
        await reboot(shop.agents)
    await meet(lab, agents, SETTLE)
    await check_codes(agents, OPEN if is_rebooted else KEPT)
    assert ("400 days ago if its clock was right" in (await finding(agents[0]))["message"]) == is_rebooted


@pytest.mark.thorough
@pytest.mark.parametrize("is_rebooted", [False, True])
def test_a_cluster_does_not_win_by_a_clock_in_the_past(is_rebooted):
    run(clocks_in_the_past, is_rebooted)


async def power_cuts(lab):
    home, shop = await two_clusters(lab, Network.new(2), lead=3 * HOUR)
    agents = home.agents + shop.agents
    await agents[0].machine.power_off()
    await reboot(agents[1:])
    await meet(lab, agents[1:], SETTLE)
    await check_codes(agents[1:], KEPT[1:])
    await reboot(agents)
    await meet(lab, agents, SETTLE)
    await check_codes(agents, KEPT)


@pytest.mark.thorough
def test_the_older_cluster_is_kept_through_power_cuts_and_while_its_master_is_off():
    run(power_cuts)


async def late_return(lab):
    network = Network.new(2)
    home, shop = await two_clusters(lab, network)
    await lab.pass_time(8 * DAY, jump=4 * DAY)
    agents = home.agents + shop.agents
    await meet(lab, agents, SETTLE)
    await check_codes(agents, OPEN)
    for agent in home.agents:
        await agent.machine.power_off()
    [new] = await launch([await lab.add("new")], network)
    await asyncio.sleep(3 * SETTLE)
    assert (await new.status())["phase"] == "waiting"
    await follow_advice(new, shop, shop.agents)
    await until_all_in(shop, [*shop.agents, new])
    await lab.pass_time(2 * DAY, jump=2 * DAY)
    await reboot(agents)
    await meet(lab, [*agents, new], SETTLE)
    await check_codes(agents, ["fenced-off"] * 2 + ["others-fenced-off"] * 3)


@pytest.mark.thorough
def test_the_choice_between_established_clusters_holds_when_the_abandoned_one_returns():
    run(late_return)


async def grown(lab, name):
    home, shop = await two_clusters(lab, Network.new(2))
    agents = home.agents + shop.agents
    kept = home if name == "home" else shop
    await shop.agents[0].machine.run("kairos", "cluster", "grow", "--masters", "3", "--yes", timeout=600)
    await meet(lab, agents, CATCH_UP + SETTLE)
    await check_codes(agents, KEPT)
    await until_all_in(home, home.agents)
    await follow_advice(agents[1], kept, agents)
    await until_all_in(kept, agents)


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["home", "shop"])
def test_a_newer_cluster_does_not_win_by_a_later_generation(name):
    run(grown, name)


async def signed_apart(lab, command, name):
    network = Network.new(2, operator=True)
    home, shop = await two_clusters(lab, network)
    agents = home.agents + shop.agents
    for agent in agents:
        agent.machine.path(*KEY.values()).write_text(network.operator_key)
    first = shop.agents[0]
    await first.machine.run("kairos", "cluster", *command.split(), "--yes", env=KEY, timeout=600)
    await asyncio.sleep(SETTLE)
    if (new := (await first.status())["cluster_id"]) != shop.cluster_id:
        shop.cluster_id = new
        await first.machine.run("kairos", "cluster", "adopt", new)
    await home.agents[0].machine.run("kairos", "cluster", "confirm", home.agents[0].name, env=KEY)
    await meet(lab, agents, SETTLE)
    await check_codes(agents, OPEN)
    await until_all_in(home, home.agents)
    await until_all_in(shop, shop.agents)
    refused = await first.machine.run("kairos", "cluster", "adopt", home.cluster_id, check=False)
    assert "kairos cluster confirm NODE" in refused.stderr
    kept = home if name == "home" else shop
    await follow_advice(agents[1], kept, agents)
    await check_codes(agents, ["others-fenced-off" if each in kept.agents else "fenced-off" for each in agents])
    await follow_advice(agents[-1], kept, agents)
    await until_all_in(kept, agents)
    await check_codes(agents, [""] * 5)


@pytest.mark.parametrize(
    ("command", "name"),
    [("grow --masters 3", "home"), pytest.param("new-generation --force", "shop", marks=pytest.mark.thorough)],
)
def test_a_signed_generation_of_another_cluster_moves_no_machine_and_the_advice_keeps_either(command, name):
    run(signed_apart, command, name)
