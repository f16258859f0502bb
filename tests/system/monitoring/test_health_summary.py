"""`kairos status` and `kairos doctor` give the same, correct health summary on nodes and on a bridge."""

from __future__ import annotations

import asyncio
import json
import re
import sys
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

SCRAPE = f"""
import socket
with socket.socket(socket.AF_UNIX) as api:
    api.connect("{SOCKET}")
    api.sendall(b"GET /metrics HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n")
    print(api.makefile().read())
"""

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


@pytest.mark.thorough
@pytest.mark.remedy("kubectl delete")
async def test_the_health_summary_ignores_a_deleted_worker_but_not_a_lost_master(lab: Lab) -> None:
    install_engine(lab)
    agents = await launch([await lab.add(f"node-{number}") for number in range(1, 5)], Network.new(4))
    seen = await until(agents, lambda all: {each["verdict"]["verdict"] for each in all} == {"ok"}, FORMED, "a cluster")
    master, lost, *workers = sorted(agents, key=lambda agent: seen[agents.index(agent)]["me"]["role"])

    def says(start: str) -> Callable[[list[Any]], bool]:
        return lambda seen: all(each["verdict"]["message"].startswith(start) for each in seen)

    async def counted_ready() -> list[float]:
        """Return the number of ready nodes according to the CLI, the API and the metrics."""
        machine = workers[0].machine
        table = (await machine.run("kairos", "status")).stdout.partition("\nNAME")[2]
        metrics = (await machine.run(sys.executable, "-S", "-c", SCRAPE)).stdout
        machines = json.loads((await machine.run("kairos", "status", "--json")).stdout)["machines"]
        of_metrics = map(float, re.findall(r'kairos_(?:engines|machines)\{state="ready"\} (\S+)', metrics))
        return [table.count(" ready "), sum(each["state"] == "ready" for each in machines), *of_metrics]

    await lost.machine.power_off()
    await until(workers, says(f"{lost.name} does not answer; the other 3 are ready"), TOLD, "an alarm")
    assert await counted_ready() == [3, 3, 3, 3]
    await master.machine.run("k3s", "kubectl", "delete", "node", lost.name)
    await until([master, *workers], says("all 3 machines are ready"), FORMED, "the end of the alarm")
    await master.machine.power_off()
    await until(workers, says(f"{master.name} does not answer, so the cluster has no master"), TOLD, "no master")
    assert await counted_ready() == [0, 0, 0, 0]


@pytest.mark.thorough
async def test_a_two_member_etcd_raises_a_warning_until_the_suggested_fix_is_applied(lab: Lab) -> None:
    install_engine(lab)
    agents = await launch([await lab.add(f"node-{number}") for number in range(1, 4)], Network.new(3, 1))

    def etcd_warnings(status: Any) -> list[str]:
        return [text for text in status["warnings"] if text.startswith("etcd has two members")]

    def is_ready(seen: list[Any], masters: int, warnings: int) -> bool:
        found = {(each["verdict"]["verdict"], len(etcd_warnings(each))) for each in seen}
        return found == {("ok", warnings)} and sum(each["me"]["role"] != "worker" for each in seen) == masters

    seen = await until(agents, lambda seen: is_ready(seen, 2, 1), FORMED, "a warning")
    master = next(agent for agent, each in zip(agents, seen, strict=True) if each["me"]["role"] != "worker")
    await master.machine.run(*etcd_warnings(seen[0])[0].rpartition(": ")[2].split(), "--yes", timeout=FORMED)
    await until(agents, lambda seen: is_ready(seen, 3, 0), FORMED, "three masters")


@pytest.mark.thorough
async def test_the_health_summary_does_not_report_a_master_that_was_replaced(lab: Lab) -> None:
    install_engine(lab)
    auto = {"ha": {"enable": True, "master_nodes": 2, "replace_after": 10}}
    agents = await launch([await lab.add(f"node-{number}") for number in range(1, 5)], Network.new(4), auto=auto)

    def summaries(seen: list[Any]) -> set[str]:
        return {each["verdict"]["message"] for each in seen}

    seen = await until(agents, lambda seen: summaries(seen) == {"all 4 machines are ready"}, FORMED, "a cluster")
    lost = agents.pop([each["me"]["role"] for each in seen].index("master/clusterinit"))
    await lost.machine.power_off()
    await until(agents, lambda seen: summaries(seen) == {"all 3 machines are ready"}, FORMED, "a new master")
    assert " removed " in (await agents[0].machine.run("kairos", "status")).stdout
