"""What `kairos doctor` and `kairos each` say when machines lose their power."""

import asyncio

import pytest

from kairos_testing.agents import Agent, install_engine, until
from kairos_testing.shops import ENVIRONMENT, Shops

pytestmark = pytest.mark.simulation


async def start_cluster(lab, workers):
    install_engine(lab)
    shops = Shops(await lab.add("laptop"))
    await shops.add(await lab.add("north"))
    agents = [Agent(await lab.add(f"till-{number}")) for number in range(workers)]
    for agent in agents:
        agent.configure(shops.file("north.yaml").read_text())
        await agent.start()
    await until(agents, lambda seen: all(each["me"]["state"] == "ready" for each in seen), 120, "the workers")
    return shops, [each.machine for each in agents]


async def start_bridge(shops):
    """A simulated command cannot start its bridge."""
    await shops.laptop.start("kairos", "bridge", "--cluster=north", env=ENVIRONMENT, log="bridge")
    await asyncio.sleep(2)


async def kairos(shops, line):
    output = await shops.laptop.run("kairos", *line.split(), env=ENVIRONMENT, check=False, timeout=300)
    return output.code, output.stdout + output.stderr


async def ask_a_new_bridge(lab, workers, line):
    shops, _ = await start_cluster(lab, workers)
    await shops.agents["north"].machine.power_off()
    await asyncio.sleep(60)
    await start_bridge(shops)
    return await kairos(shops, line)


@pytest.mark.parametrize("line", ["doctor", "each"])
@pytest.mark.parametrize(("workers", "problem"), [(0, "no machine answers"), (1, "north does not answer")])
def test_a_new_bridge_reports_a_master_without_power(runner, line, workers, problem):
    code, text = runner.run(ask_a_new_bridge, workers, line, seed=1).result
    assert problem in text
    assert code == 1


async def lose_two_workers(lab):
    shops, workers = await start_cluster(lab, 2)
    await start_bridge(shops)
    await workers[0].power_off()
    await asyncio.sleep(30)
    code, text = await kairos(shops, "each --yes -- status")
    assert code == 0, text
    assert "north already has a problem: till-0 does not answer" in text

    shops.describe("south")
    running = asyncio.create_task(kairos(shops, "each --yes -- status"))
    await asyncio.sleep(1)
    await workers[1].power_off()
    return await running


def test_an_old_problem_does_not_stop_a_command_but_a_second_offline_machine_does(runner):
    code, text = runner.run(lose_two_workers, seed=1).result
    assert code == 1
    assert "stopped at north, which has a new problem" in text
    assert "==> south" not in text
    assert text.endswith("each --yes --first north north south -- status\n")
