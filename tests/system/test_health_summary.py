"""`kairos status` and `kairos doctor` give the same, correct health summary on nodes and on a bridge."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from kairos_testing.agents import SOCKET, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 2 to 5 s on an idle machine."""

TOLD = 30.0
"""Timeout in seconds for all nodes to report a lost machine. Measured: 2 to 4."""

Finding = dict[str, Any]


async def judged(machine: Machine) -> Finding:
    """Return the summary that `kairos doctor` prints first. `kairos status` gives the same."""
    answer = await machine.run("kairos", "doctor", "--json", "--api", f"unix://{SOCKET}", check=False)
    verdict: Finding = json.loads(answer.stdout)[0]
    assert answer.code == (verdict["verdict"] == "wrong")
    status = json.loads((await machine.run("kairos", "status", "--json")).stdout)
    return verdict if status["verdict"] == verdict else {"message": "they differ"}


async def all_say(machines: Sequence[Machine], holds: Callable[[Finding], bool]) -> None:
    """Wait until each machine's summary satisfies a condition."""
    said: list[Finding] = []
    async with asyncio.timeout(TOLD):
        while not (said and all(map(holds, said))):
            said = await asyncio.gather(*map(judged, machines))


async def test_the_health_summary_reports_powered_off_and_unplugged_machines(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(4)
    for number in range(4):
        await lab.add(f"node-{number + 1}")
    nodes = list(lab.machines)
    agents = await launch(nodes, network)
    seen = await until(agents, lambda all: {each["me"]["engine"] for each in all} == {"ready"}, FORMED, "a cluster")
    laptop = await lab.add("laptop")
    await laptop.start("kairos", "bridge", env={"EDGEVPNTOKEN": network.token}, log="bridge")
    await until([agents[0], Agent(laptop)], lambda all: len(all[0]["machines"]) == 5, TOLD, "a bridge")
    await all_say([*nodes, laptop], lambda said: said.get("verdict") == "ok")

    unplugged, dark, *_ = (node for node, each in zip(nodes, seen, strict=True) if each["me"]["role"] == "worker")
    await dark.power_off()
    others = [machine for machine in lab.machines if machine is not dark]
    await all_say(others, lambda said: said["message"].startswith(f"{dark.name} does not answer"))
    await unplugged.link.down()
    await all_say([unplugged], lambda said: said["message"].startswith("this machine is cut off"))


async def test_a_vpn_process_that_keeps_crashing_is_reported(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    agents = await launch([machine], Network.new(1))
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", FORMED, "a cluster of one")
    kill = "kill -KILL $(pgrep -f '[k]airos_net_vpn.dataplane')"
    async with asyncio.timeout(TOLD):
        while "data plane has exited" not in (await judged(machine))["message"]:
            await machine.run("sh", "-c", kill, check=False)


@pytest.mark.thorough
@pytest.mark.timeout(240)
async def test_kairos_bridge_reports_a_missing_tunnel_between_two_other_machines(lab: Lab) -> None:
    install_engine(lab)
    network, nodes, laptop = Network.new(2), [await lab.add("node-1"), await lab.add("node-2")], await lab.add("laptop")
    wall = "table inet wall { chain in { type filter hook input priority 0; udp dport 7400 drop; }; }"
    await nodes[1].run("nft", wall)
    await laptop.start("kairos", "bridge", env={"KAIROS_TOKEN": network.token}, log="bridge")
    await launch(nodes, network, vpn={"port": 7400})

    def lacking(seen: list[dict[str, Any]]) -> set[str]:
        return {each["name"] for each in seen[0]["machines"] if "unreached" in each["reach"]}

    await until([Agent(laptop)], lambda seen: lacking(seen) == {"node-1", "node-2"}, 90, "two reports")
    assert "node-1 has no tunnel to node-2" in (await laptop.run("kairos", "doctor", check=False)).stdout
    await nodes[1].run("nft", "delete table inet wall")
    await until([Agent(laptop)], lambda seen: not lacking(seen), 90, "no report")
