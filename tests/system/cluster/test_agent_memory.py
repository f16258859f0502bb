"""Running agents have not loaded the validator. `tests/test_lean.py` sees only what they import before they run."""

import sysconfig
from pathlib import Path

import pytest

from kairos_testing.agents import Agent, Network, agree, install_engine, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

KAIROS = Path(sysconfig.get_path("scripts"), "kairos")


async def test_neither_a_master_nor_a_worker_loads_pydantic() -> None:
    async with Lab(2) as lab:  # without the fork server, which has imported it
        install_engine(lab)
        config = Network.new(2).cloud_config()
        agents = [Agent(machine, str(KAIROS)) for machine in lab.machines]
        for agent in agents:
            agent.configure(config)
            await agent.start()
        await until(
            agents, lambda seen: agree(seen) and all(s["me"]["engine"] == "ready" for s in seen), 90, "a cluster"
        )
        for machine in lab.machines:
            await machine.run("kairos", "status")
            pid = (await machine.run("pgrep", "--oldest", "--full", f"{KAIROS} start")).stdout.strip()
            libraries = machine.path(f"/proc/{pid}/maps").read_text()
            assert "zeroconf" in libraries
            assert "pydantic" not in libraries
