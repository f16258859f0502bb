"""Rollouts with real agents and the fake k3s, started from a laptop's bridge."""

import asyncio
import json
import signal

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import advice, cleared

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

KEY_FILE = "/etc/kairos/operator.key"


async def kairos(agent: Agent, *arguments: str, code: int = 0) -> str:
    done = await agent.machine.run(
        "kairos", *arguments, env={"KAIROS_OPERATOR_KEY": KEY_FILE}, check=False, timeout=400
    )
    assert done.code == code, done.stdout + done.stderr
    return done.stdout + done.stderr


async def start_fleet(lab: Lab, nodes: int, ha_masters: int) -> tuple[list[Agent], list[Agent], Agent]:
    """Return the masters, the workers, and a laptop with a bridge and the operator key."""
    install_engine(lab)
    network = Network.new(nodes, ha_masters, operator=True)
    agents = await launch([await lab.add(f"node-{number}") for number in range(nodes)], network)
    laptop = Agent(await lab.add("laptop"))
    laptop.configure(network.cloud_config())
    laptop.machine.path(KEY_FILE).write_text(network.operator_key)
    laptop.process = await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 180, "a cluster")
    async with asyncio.timeout(120):
        while "follows no rollouts" in await dry_run(laptop, agents):  # noqa: ASYNC110
            await asyncio.sleep(1)
    masters = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] != "worker"]
    return masters, [agent for agent in agents if agent not in masters], laptop


async def dry_run(laptop: Agent, agents: list[Agent]) -> str:
    names = [agent.name for agent in agents]
    done = await laptop.machine.run("kairos", "restart", "--engine", "--dry-run", *names, check=False)
    return done.stdout + done.stderr + ("follows no rollouts" if done.code else "")


async def rollout(agent: Agent) -> dict:
    [summary] = json.loads(await kairos(agent, "rollout", "status", "--json"))
    return summary


@pytest.mark.thorough
async def test_a_rolling_restart_continues_after_a_crash_and_without_the_admin_machine(lab: Lab) -> None:
    masters, [worker], laptop = await start_fleet(lab, 4, 2)
    everyone = [*masters, worker]
    names = [agent.name for agent in everyone]
    assert "Did you mean node-1?" in await kairos(laptop, "restart", "--engine", "node1", code=1)
    assert "operator key" in await kairos(worker, "restart", "--engine", "--yes", *names, code=1)

    await kairos(laptop, "restart", "--engine", "--yes", "--no-wait", *names)
    await until([worker], lambda seen: "changing" in seen[0]["facts"].get("rollout", ""), 60, "the first turn")
    await laptop.stop(signal.SIGKILL)
    await masters[0].stop(signal.SIGKILL)
    await masters[0].start()
    changed = []
    async with asyncio.timeout(300):
        while (summary := await rollout(worker))["status"] == "running":
            applying = [row["name"] for row in summary["machines"] if row["step"] == "applying"]
            changed += [name for name in applying if name not in changed]
            await asyncio.sleep(0.5)
    assert summary["status"] == "complete", summary
    assert {row["step"] for row in summary["machines"]} == {"done"}
    assert changed == [name for name in names if name in changed]
    for agent in everyone:
        assert "Restart Kubernetes: apply" in agent.process.last_lines(1000)


@pytest.mark.remedy("kairos rollout abort", "kairos rollout resume")
async def test_a_failed_machine_halts_the_rollout_until_the_operator_skips_that_machine(lab: Lab) -> None:
    [master], workers, laptop = await start_fleet(lab, 3, 0)
    first, second = (agent.name for agent in workers)
    await kairos(laptop, "role", "set", first, "none")
    await until(workers[:1], lambda seen: "takes no role" in seen[0]["me"]["message"], 120, "no Kubernetes")

    output = await kairos(laptop, "restart", "--engine", "--yes", master.name, first, second, code=1)
    assert f"the rollout has halted: {first}: Kubernetes is not installed on the machine" in output
    assert not any(": apply" in agent.process.last_lines(1000) for agent in (master, *workers))
    await advice(master.machine, "rollout", "kairos rollout resume restart")
    assert "The rollout is complete" in await kairos(laptop, "rollout", "resume", "restart", "--skip", first)
    await cleared(master.machine, "rollout")
    assert "has halted" not in await kairos(laptop, "rollout", "status")
    assert "cannot be undone" in await kairos(laptop, "rollout", "undo", "--yes", code=1)

    await kairos(laptop, "restart", "--engine", "--yes", first, code=1)
    await advice(master.machine, "rollout", "kairos rollout abort restart")
    await kairos(laptop, "rollout", "abort", "restart")
    await cleared(master.machine, "rollout")
