"""Two clusters meet, and the agents of 0.4.0, which keep the larger cluster, run one of them."""

import asyncio
import signal

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from tests.cluster.two_sites import finding, follow_advice, form, meet, separated, until_all_in
from tests.system.conftest import build_released_wheels, make_venv

RELEASE = "52c48c7f"
SETTLE = 8

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def release(tmp_path_factory, libraries):
    directory = tmp_path_factory.mktemp("release")
    wheels = build_released_wheels(RELEASE, directory)
    return str(make_venv(directory / "venv", wheels, libraries, "--no-deps") / "bin/kairos")


async def restart(site, program):
    for agent in site.agents:
        await agent.stop(signal.SIGTERM)
    site.agents = [Agent(agent.machine, program) for agent in site.agents]
    for agent in site.agents:
        await agent.start()
    await until_all_in(site, site.agents)


@pytest.mark.parametrize("keeps_home", [True, False])
@pytest.mark.parametrize("is_home_released", [True, False])
async def test_beside_older_agents_the_advice_keeps_either_cluster(lab, release, is_home_released, keeps_home):
    install_engine(lab)
    network = Network.new(2)
    first, second = await separated(lab)
    home = await form(first, network, release if is_home_released else "kairos")
    shop = await form(second, network, "kairos" if is_home_released else release)
    agents = home.agents + shop.agents
    reader = agents[-1 if is_home_released else 0]
    await meet(lab, agents, SETTLE)
    assert (await finding(reader))["code"] == "cluster-disputed"
    kept = home if keeps_home else shop
    await follow_advice(reader, kept, agents)
    await until_all_in(kept, agents)


async def test_an_upgraded_cluster_is_kept_and_its_machines_can_go_back(lab, release):
    install_engine(lab)
    network = Network.new(2)
    first, second = await separated(lab)
    home = await form(first, network, release)
    await restart(home, "kairos")
    await asyncio.sleep(20)
    shop = await form(second, network)
    await meet(lab, home.agents + shop.agents, SETTLE)
    await until(shop.agents, lambda seen: all(each["phase"] == "fenced" for each in seen), 60, "the shop is fenced off")
    assert f"{home.cluster_id} (age unknown" in (await finding(shop.agents[0]))["message"]
    await follow_advice(home.agents[0], home, shop.agents)
    await restart(home, release)
    await until_all_in(home, home.agents + shop.agents)
