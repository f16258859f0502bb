"""A real systemd starts Kubernetes again by itself, and the agent counts that."""

import os

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import NO_VPN, configured
from tests.system.doctor.test_doctor_remedies import ready

pytestmark = [
    pytest.mark.system,
    pytest.mark.thorough,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]


@pytest.fixture
async def lab(forks):
    async with Lab(forks=forks, systemd=True) as lab:
        yield lab


async def test_the_status_counts_the_kills_of_k3s_but_not_its_restarts(lab):
    machine = await configured(lab, Network.new(1).cloud_config(vpn=NO_VPN))
    agent = Agent(machine)
    await machine.run("kairos", "install", timeout=90)
    await ready([agent])
    await machine.run("systemctl", "restart", "k3s", timeout=90)
    await ready([agent])
    for _ in range(3):
        await machine.run("systemctl", "kill", "--signal=KILL", "k3s")
        await until([agent], lambda seen: seen[0]["me"]["engine"] != "ready", 30, "the exit")
        await ready([agent])

    def exits_in(seen):
        return [each["message"] for each in seen[0]["findings"] if each["code"] == "kubernetes-keeps-exiting"]

    [message] = exits_in(await until([agent], exits_in, 30, "the finding"))
    assert "3 times. The last time, it was killed by SIGKILL" in message
