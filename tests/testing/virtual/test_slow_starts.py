"""Clusters whose Kubernetes starts slowly, as on a Raspberry Pi."""

import asyncio
import time

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.k3s import set_start_time

pytestmark = pytest.mark.simulation


async def until_ready(nodes, seconds=1500):
    await until(nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), seconds, "a cluster")


async def start_twice(lab):
    install_engine(lab)
    node = Agent(await lab.add("pi"))
    node.configure(Network.new(1).cloud_config(vpn={"create": False}))
    set_start_time(node.machine, 150)
    for _ in range(2):
        began = time.monotonic()
        await node.start()
        await asyncio.sleep(140)
        assert (await node.status())["me"]["engine"] == "starting"
        await until_ready([node])
        assert 150 < time.monotonic() - began < 200
        await node.machine.power_off()
        await node.machine.power_on()


def test_the_start_time_of_the_fake_k3s_outlasts_a_power_cut(runner):
    runner.run(start_twice)
