"""The owner edits `p2p.vpn.subnet` on machines that run the agent as a service."""

import json

import pytest

from kairos_testing.agents import Agent, Network
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough]

TIMEOUT = 120


@pytest.fixture
async def lab():
    async with Lab(0, systemd=True) as lab:
        yield lab


async def install_in(agents, network, subnet):
    for agent in agents:
        agent.configure(network.cloud_config(role="none", dns=True, vpn={"subnet": subnet}))
    return [(await each.machine.run("kairos", "install", timeout=TIMEOUT)).stdout for each in agents]


async def until_printed(machine, command, text):
    await eventually(lambda: machine.run("sh", "-c", f"{command} | grep -F '{text}'"), TIMEOUT)


@pytest.mark.timeout(900)
@pytest.mark.remedy("kairos vpn peer")
async def test_names_and_guests_follow_the_machines_into_a_new_subnet(lab):
    one = await lab.add("one")
    two = await lab.add("two")
    agents = [Agent(one), Agent(two)]
    network = Network.new(2)
    await install_in(agents, network, "10.82.0.0/24")
    await until_printed(one, "getent hosts two.kairos", "10.82.0.")
    for name in ("phone", "tablet"):
        await eventually(lambda name=name: one.run("kairos", "vpn", "peer", "add", name, "--generate-key"), TIMEOUT)

    assert all("restarted the agent" in each for each in await install_in(agents, network, "10.99.0.0/24"))

    await until_printed(one, "getent hosts two.kairos", "10.99.0.")
    await until_printed(two, "kairos vpn peers", "tablet")
    await until_printed(one, "kairos doctor", "kairos vpn peer show phone")
    assert "Address = 10.99.0." in (await one.run("kairos", "vpn", "peer", "show", "phone")).stdout
    await one.run("kairos", "vpn", "peer", "remove", "tablet")
    findings = json.loads((await one.run("kairos", "doctor", "--json", check=False)).stdout)
    assert "guest-moved" not in [each["code"] for each in findings]
    assert "10.82.0." not in (await two.run("kairos", "ledger", "get", "leases")).stdout
    assert (await one.run("kairos", "install", timeout=TIMEOUT)).stdout == "nothing to change\n"
