"""Recovery from the permanent loss of the only master, by requesting a new generation."""

import asyncio
import json

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, statuses, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 2 to 5 s on an idle machine."""


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def doctor(agent: Agent) -> tuple[int, dict[str, str]]:
    """Return the exit code of `kairos doctor`, and the severity of each check."""
    answer = await agent.machine.run("kairos", "doctor", "--json", check=False)
    return answer.code, {finding["check"]: finding["verdict"] for finding in json.loads(answer.stdout)}


async def assert_healthy(agent: Agent) -> None:
    code, verdicts = await doctor(agent)
    assert verdicts.pop("machine loss") == "note"  # it has only one master
    assert verdicts.pop("operator key") == "note"
    verdicts.pop("kernel modules", None)  # a note if the host has no list of its modules
    assert (code, {check for check, verdict in verdicts.items() if verdict != "ok"}) == (0, set())


@pytest.mark.remedy("kairos cluster new-generation", "kairos cluster adopt")
async def test_a_new_cluster_generation_replaces_a_permanently_lost_master(lab: Lab) -> None:
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(3)])
    agents = await launch(lab.machines, Network.new(3), auto={"ha": {"replace_after": 10}})
    before = await until(agents, all_ready, FORMED, "a cluster")
    await until(agents, lambda seen: all(each["verdict"]["verdict"] == "ok" for each in seen), FORMED, "all know it")
    await assert_healthy(agents[0])

    refused = await agents[0].machine.run("kairos", "cluster", "new-generation", "--yes", check=False)
    assert refused.code == 1
    assert "is running on" in refused.stderr
    [master] = [a for a, status in zip(agents, before, strict=True) if status["me"]["role"] == "master"]
    others = [agent for agent in agents if agent is not master]
    await master.machine.power_off()
    name = master.machine.name
    await until(
        others,
        lambda seen: all(not m["alive"] for s in seen for m in s["machines"] if m["name"] == name),
        30,
        "the master's silence is noticed",
    )
    code, verdicts = await doctor(others[0])
    assert (code, verdicts["first master"]) == (1, "wrong")
    asked = await others[0].machine.run("sh", "-c", "echo n | kairos cluster new-generation", check=False)
    assert asked.code == 1
    assert "nothing was changed" in asked.stderr
    answer = await others[0].machine.run("kairos", "cluster", "new-generation", "--yes", "--json")
    assert json.loads(answer.stdout) == {"generation": 2}

    def moved(seen: list[Status]) -> bool:
        renewed = [status for status in seen if status["cluster_id"] not in (before[0]["cluster_id"], None)]
        rows = [row for status in renewed for row in status["machines"]]
        assert ("master", "silent") not in [(row["role"], row["state"]) for row in rows]  # the lost one is not awaited
        clusters = {status["cluster_id"] for status in seen}
        return all_ready(seen) and len(clusters) == 1 and not clusters & {before[0]["cluster_id"], None}

    after = await until(others, moved, FORMED, "a new cluster")
    assert sorted(status["me"]["role"] for status in after) == ["master", "worker"]
    assert {status["generation"] for status in after} == {2}
    [new] = [a for a, status in zip(others, after, strict=True) if status["me"]["role"] == "master"]

    async def nodes() -> str:
        return (await new.machine.run("k3s", "kubectl", "get", "nodes")).stdout

    async with asyncio.timeout(30):  # a node registers shortly after its kubelet is healthy
        while {agent.machine.name for agent in others} - set((await nodes()).split()):  # noqa: ASYNC110 - polling
            await asyncio.sleep(0.2)
    assert name not in await nodes()

    # If the old master returns, it does not run a second cluster, and its data is kept.
    await master.machine.power_on()
    await master.start()
    [back] = await until([master], lambda seen: seen[0]["generation"] == 2, 30, "it learns of the generation")
    [back] = await until([master], lambda seen: "kairos cluster adopt" in seen[0]["me"]["message"], 30, "it waits")
    assert back["me"]["role"] in (None, "worker")
    assert (master.machine.directory / "disk/var/lib/rancher/k3s/server").exists()
    assert [status["cluster_id"] for status in await statuses(others) if status] == [after[0]["cluster_id"]] * 2
    await master.machine.run("kairos", "cluster", "adopt", after[0]["cluster_id"])
    [joined] = await until([master], all_ready, FORMED, "it joins as a worker")
    assert joined["me"]["role"] == "worker"
