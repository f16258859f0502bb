"""Ledger values and deletions persist when all machines are off for one day or a hundred."""

import asyncio
import json
import signal
import sys
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

FORMED = 60.0
KAIROS = str(Path(sys.executable).with_name("kairos"))


class LateAgent(Agent):
    """An agent whose clock is ahead, as after long downtime. Not forked, because faketime acts at process start."""

    hours = 0

    async def start(self) -> None:
        # Avoid faketime(1): it names semaphores by PID, and PIDs repeat across lab machines.
        (library,) = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
        clock = {"LD_PRELOAD": str(library), "FAKETIME": f"+{self.hours}h", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        self.process = await self.machine.start(KAIROS, "start", "--config", CONFIG, env=clock)


async def table(machine: Machine, bucket: str) -> dict[str, object]:
    found: dict[str, object] = json.loads((await machine.run("kairos", "ledger", "get", bucket, "--json")).stdout)
    return found


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


@pytest.mark.timeout(300)  # three starts of a cluster
@pytest.mark.thorough
async def test_values_set_through_kairos_bridge_persist_after_days_of_total_downtime(lab: Lab) -> None:
    install_engine(lab)
    await asyncio.gather(*[lab.add(name) for name in ("node-1", "node-2", "node-3", "laptop")])
    *nodes, laptop = lab.machines
    network = Network.new(3)
    agents = await launch(nodes, network)
    before = await until(agents, all_ready, FORMED, "a cluster")
    bridge = await laptop.start("kairos", "bridge", env={"EDGEVPNTOKEN": network.token}, log="bridge")
    await until([Agent(laptop)], lambda seen: len(seen[0]["machines"]) == 4, FORMED, "the bridge sees all nodes")
    worker = next(status["me"]["peer"] for status in before if status["me"]["role"] == "worker")
    await laptop.run("kairos", "ledger", "set", "values", "site", "north")
    await laptop.run("kairos", "ledger", "set", "values", "mistake", "1")
    await laptop.run("kairos", "ledger", "delete", "values", "mistake")
    await laptop.run("kairos", "role", "set", worker, "worker")
    await asyncio.sleep(1.0)
    await bridge.kill(signal.SIGTERM)
    await asyncio.gather(*[agent.stop(signal.SIGTERM) for agent in agents])

    late = [LateAgent(machine) for machine in nodes]
    for hours in (26, 2400):
        for agent in late:
            agent.hours = hours
            await agent.start()
        after = await until(late, all_ready, FORMED, f"the cluster is back after {hours} hours")
        assert {status["cluster_id"] for status in after} == {before[0]["cluster_id"]}
        for machine in nodes:
            assert await table(machine, "values") == {"site": "north"}
            assert await table(machine, "roles") == {worker: {"role": "worker"}}
        await asyncio.gather(*[agent.stop(signal.SIGTERM) for agent in late])
