"""Real agents in virtual time: of two clusters that meet, one that nobody has used joins the other."""

import asyncio
import json
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from tests.cluster.two_sites import KEY, form, meet, separated, until_all_in, use
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

DATA = "/var/lib/rancher/k3s"
LONG_ENOUGH = 60
"""Seconds after which an unused cluster would have moved."""


async def two_clusters(lab, network, at_shop=3, **p2p):
    install_engine(lab)
    first, second = await separated(lab)
    home = await form(first, network)
    await asyncio.sleep(60)
    return home, await form(second[:at_shop], network, **p2p)


async def confirm(site, network):
    master = site.agents[0]
    master.machine.path(*KEY.values()).write_text(network.operator_key)
    await master.machine.run("kairos", "cluster", "confirm", master.name, env=KEY)


async def check_both_stay(home, shop):
    await asyncio.sleep(LONG_ENOUGH)
    for site in (home, shop):
        for agent in site.agents:
            status = await agent.status()
            assert (status["cluster_id"], status["me"]["engine"]) == (site.cluster_id, "ready")


async def joins(lab, at_shop, p2p):
    home, shop = await two_clusters(lab, Network.new(1), at_shop, **p2p)
    agents = home.agents + shop.agents
    await meet(lab, agents, 0)
    await until_all_in(home, agents)
    await asyncio.sleep(10)
    assert list(shop.agents[0].machine.path(DATA).glob("server.until-*/set-aside.age"))


@pytest.mark.parametrize(
    ("at_shop", "p2p"),
    [(1, {}), (3, {"auto": {"ha": {"enable": True, "master_nodes": 2}}})],
    ids=["one machine", "three masters"],
)
def test_an_unused_cluster_joins_the_older_one_and_sets_its_data_aside(at_shop, p2p):
    run(joins, at_shop, p2p)


async def joins_the_newer(lab):
    home, shop = await two_clusters(lab, Network.new(2), 2)
    await use(shop)
    agents = home.agents + shop.agents
    await meet(lab, agents, 0)
    await until_all_in(shop, agents)


def test_an_unused_cluster_joins_a_used_one_even_if_that_is_newer():
    run(joins_the_newer)


async def joins_the_signed(lab):
    network = Network.new(2, operator=True)
    home, shop = await two_clusters(lab, network, 2)
    await use(home)
    agents = home.agents + shop.agents
    await meet(lab, agents, 0)
    await check_both_stay(home, shop)
    late = shop.agents[1]
    await late.stop(signal.SIGTERM)
    await confirm(home, network)
    await until_all_in(home, agents[:-1])
    await late.start()
    await until_all_in(home, agents)


def test_with_an_operator_key_it_joins_only_a_signed_cluster_and_a_worker_that_was_off_follows():
    run(joins_the_signed)


async def create_object(lab, shop, network):
    machine = shop.agents[0].machine
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "kube-system", "name": "mine"}}
    machine.path("/run/secret.json").write_text(json.dumps(secret))
    await machine.run("k3s", "kubectl", "create", "-f", "/run/secret.json")


async def write_manifest(lab, shop, network):
    manifests = shop.agents[0].machine.path(f"{DATA}/server/manifests")
    manifests.mkdir(exist_ok=True)
    (manifests / "shop.yaml").write_text("{kind: Namespace, metadata: {name: shop}}")


async def fetch_on_a_laptop(lab, shop, network):
    others = [each for each in lab.machines if each.name.startswith("home")]
    laptop = await lab.add("laptop")
    await lab.partition(others, [each for each in lab.machines if each not in others])
    bridge = Agent(laptop)
    bridge.configure(network.cloud_config())
    bridge.process = await laptop.start("kairos", "bridge", "--config", CONFIG)
    await asyncio.sleep(10)
    await laptop.run("kairos", "get-kubeconfig", "--timeout", "1m")
    await asyncio.sleep(1)
    await bridge.stop(signal.SIGTERM)  # this deletes its report
    await asyncio.sleep(10)
    await shop.agents[0].stop(signal.SIGTERM)
    await shop.agents[0].start()


async def stays(lab, action):
    network = Network.new(2)
    home, shop = await two_clusters(lab, network, 2)
    await use(home)
    await action(lab, shop, network)
    await meet(lab, home.agents + shop.agents, 0)
    await check_both_stay(home, shop)


@pytest.mark.parametrize("action", [create_object, write_manifest, fetch_on_a_laptop])
def test_a_used_cluster_stays(action):
    run(stays, action)


async def stays_unproven(lab):
    home, shop = await two_clusters(lab, Network.new(2), auto={"ha": {"enable": True, "master_nodes": 2}})
    await shop.agents.pop().machine.power_off()
    await meet(lab, home.agents + shop.agents, 0)
    await check_both_stay(home, shop)


def test_a_cluster_stays_while_one_of_its_masters_cannot_report():
    run(stays_unproven)
