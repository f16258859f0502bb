"""Real agents with the fake k3s get a changed file, and all restart together."""

import asyncio
import signal

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

GOOD, MISSPELT = "--node-label=rack=2", "--node-lable=rack=2"


def are_ready(seen: list[Status]) -> bool:
    return all(each["me"]["engine"] == "ready" for each in seen)


def pid(agent: Agent) -> str:
    return agent.machine.path("/run/kairos/k3s.pid").read_text().partition(" ")[0]


def has_argument(agent: Agent, argument: str) -> bool:
    return argument in agent.machine.path("/var/lib/kairos/engine_k3s/k3s.json").read_text()


async def change_all(agents: list[Agent], network: Network, argument: str) -> None:
    for agent in agents:
        agent.configure(network.cloud_config(sections={"k3s": {"args": [argument]}}))
    await asyncio.gather(*(agent.stop(signal.SIGTERM) for agent in agents))
    await asyncio.gather(*(agent.start() for agent in agents))


@pytest.mark.thorough
async def test_a_misspelt_flag_stops_the_rolling_restart_of_the_masters(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(3, 2)
    masters = await launch([await lab.add(f"node-{number}") for number in range(3)], network)
    await until(masters, lambda seen: are_ready(seen) and all("certs" in s["facts"] for s in seen), 240, "a cluster")
    before = {master.name: pid(master) for master in masters}

    def has_stopped(seen: list[Status]) -> bool:
        waiting = [each for each in seen if "did not start" in each["facts"].get("restart", "")]
        return len(waiting) == 2 and are_ready(seen) and all("node-lable" in str(each) for each in seen)

    await change_all(masters, network, MISSPELT)
    await until(masters, has_stopped, 240, "one master goes back, and the others wait")
    [failed] = [master for master in masters if pid(master) != before[master.name]]
    assert not any(has_argument(master, MISSPELT) for master in masters)
    assert "correct them and restart the agent" in (await failed.machine.run("kairos", "doctor", check=False)).stdout

    before = {master.name: pid(master) for master in masters}
    await change_all(masters, network, MISSPELT)
    await until(masters, has_stopped, 240, "the restarted agents remember the failure")
    assert {master.name: pid(master) for master in masters} == before

    await change_all(masters, network, GOOD)
    changed: list[Agent] = []
    async with asyncio.timeout(300):
        while len(changed) < len(masters):
            new = [master for master in masters if has_argument(master, GOOD) and master not in changed]
            assert len(new) <= 1
            if new:
                saved = (each.machine.path("/var/lib/kairos/working-arguments.json") for each in changed)
                assert all(GOOD in file.read_text() for file in saved), "the previous master is not ready yet"
            changed += new
            await asyncio.sleep(0.2)
    await until(masters, lambda seen: are_ready(seen) and "did not start" not in str(seen), 120, "no warning")


@pytest.mark.remedy("kairos engine stop")
async def test_the_suggested_command_restarts_a_master_that_waits_for_other_masters(lab: Lab) -> None:
    """The finding appears only after 15 minutes, so this test watches the status line that has the same text."""
    install_engine(lab)
    network = Network.new(3, 2)
    masters = await launch([await lab.add(f"node-{number}") for number in range(3)], network)
    await until(masters, lambda seen: are_ready(seen) and all("certs" in s["facts"] for s in seen), 240, "a cluster")
    first, _, offline = masters
    await offline.stop(signal.SIGKILL)
    await change_all([first], network, GOOD)
    await until([first], lambda seen: "is offline" in seen[0]["facts"].get("restart", ""), 120, "a waiting master")
    assert not has_argument(first, GOOD)

    await first.machine.run("kairos", "engine", "stop")
    await first.stop(signal.SIGTERM)
    await first.start()
    await until([first], lambda seen: are_ready(seen) and "restart" not in seen[0]["facts"], 120, "no waiting")
    assert has_argument(first, GOOD)
