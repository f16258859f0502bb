"""A colleague's computer resolves the name in her kubeconfig. Real agents, with the fake k3s."""

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from tests.system.vpn.test_wireguard_guests import join

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

TIMEOUT = 200.0


async def test_a_guest_that_follows_the_advice_finds_the_master_by_its_name(lab: Lab) -> None:
    install_engine(lab)
    master = Agent(await lab.add("master"))
    master.configure(Network.new(1).cloud_config(dns=None))
    await master.start()
    [status] = await until([master], lambda seen: seen[0]["me"]["engine"] == "ready", TIMEOUT, "ready")

    async def issue():
        done = await master.machine.run("kairos", "get-kubeconfig", "--user", "alice", timeout=TIMEOUT)
        if "https://masters.kairos:6443" not in done.stdout:
            raise LabError(done.stderr)
        return done.stderr

    [command] = [line for line in (await eventually(issue, 60)).splitlines() if line.startswith("  kairos ")]
    await master.machine.run("sh", "-c", f"cd /run; {command}", timeout=TIMEOUT)
    computer = await lab.add("colleague")
    await join(computer, master.machine.path("/run/alice.conf").read_text())
    found = await eventually(lambda: computer.run("getent", "ahostsv4", "masters.kairos"), 60)
    assert found.stdout.split()[0] == status["me"]["address"]
    assert "masters.kairos" in (await master.machine.run("kairos", "name", "list", timeout=TIMEOUT)).stdout
