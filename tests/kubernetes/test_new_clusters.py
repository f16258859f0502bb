"""Telling a new cluster from an upgraded one."""

import asyncio
import json

import pytest

from kairos_sdk.kubernetes.new_clusters import is_younger_than_agent
from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.k3s.kubeconfig import Administrator
from tests.virtual_runs import run

KUBECONFIG = "/etc/rancher/k3s/k3s.yaml"


@pytest.mark.parametrize(
    ("age", "uptime", "is_new"),
    [
        pytest.param(30, 90, True, id="created while the agent ran"),
        pytest.param(-2, 90, True, id="created by a master whose clock is a little ahead"),
        pytest.param(600, 5, False, id="upgraded"),
        pytest.param(-1.7e9, 5, False, id="upgraded, and booted in 1970"),
    ],
)
def test_only_a_cluster_that_is_younger_than_the_agent_is_new(age, uptime, is_new):
    assert is_younger_than_agent(age, uptime) is is_new


async def correct_the_clock_after_the_start(lab, error, is_after_creation):
    install_engine(lab)
    machine = await lab.add("node-1")
    agent = Agent(machine)
    agent.configure(Network.new(1, operator=True).cloud_config(vpn={"create": False}))
    machine.set_clock_error(error)
    await agent.start()
    await asyncio.sleep(1)
    while is_after_creation and not machine.path(KUBECONFIG).exists():  # noqa: ASYNC110 - polling
        await asyncio.sleep(0.001)
    machine.set_clock_error(0)
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 300, "a cluster")
    await asyncio.sleep(10)
    administrator = Administrator.read(machine.path(KUBECONFIG))
    _, text = await machine.call(lambda: administrator.ask("GET", "/api/v1/namespaces/kube-system/configmaps", None))
    return {each["metadata"]["name"] for each in json.loads(text)["items"]}


@pytest.mark.parametrize(
    ("error", "is_after_creation"),
    [
        pytest.param(7200, False, id="set back before Kubernetes starts"),
        pytest.param(-7200, True, id="set forward while Kubernetes starts"),
    ],
)
def test_a_new_cluster_has_backups_and_failover_although_its_clock_was_corrected(error, is_after_creation):
    config_maps = run(correct_the_clock_after_the_start, error, is_after_creation, seed=1).result
    assert {"kairos-volumes-on-by-default", "kairos-failover-on-by-default"} <= config_maps
