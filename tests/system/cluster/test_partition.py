"""A network that is partitioned during startup forms one cluster, or behaves as documented."""

import asyncio
import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kairos_testing.agents import Agent, Network, Status, agree, describe, install_engine, launch, statuses, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.repeats import is_thorough

pytestmark = [pytest.mark.system, pytest.mark.timeout(240)]

APART = 60.0
"""The partition's duration in seconds in a thorough run, which is longer than any timeout."""

SHORTLY = 14.0
"""Seconds after which the majority has just elected, while connection attempts across the partition still hang."""

AGREED = 5.0
"""The documented limit in seconds from healing until all nodes agree."""

FORMED = 60.0
"""Timeout in seconds for the elected cluster to run on all nodes. It takes 2 to 5 s on an idle machine."""


async def machines_of(lab: Lab, count: int) -> list[Machine]:
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(count)])
    return lab.machines


async def expecting(machine: Machine, *nodes: str) -> Network:
    """Create a token as an administrator does, and leave every other setting at its default."""
    made = await machine.run("kairos", "generate-token", "--json", *nodes)
    return Network(None, token=json.loads(made.stdout)["token"])


def is_ready(seen: Sequence[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


def sees(count: int, seen: Sequence[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


def clusters_begun(agents: Sequence[Agent]) -> int:
    """Count the machines that ever initialised a cluster, by the server state on their disks."""
    return sum((agent.machine.directory / "disk/var/lib/rancher/k3s/server").exists() for agent in agents)


async def stays_apart(minority: Sequence[Agent], until_then: float) -> None:
    """Check that the minority elects nothing until the given time."""
    while time.monotonic() < until_then:
        seen = await statuses(minority)
        assert all(status is None or (status["me"]["role"], status["cluster_id"]) == (None, None) for status in seen)
        assert not clusters_begun(minority), describe(minority, seen)
        await asyncio.sleep(1)


@contextmanager
def preferred(pids: Sequence[int | str]) -> Iterator[None]:
    """Give the sessions of these processes the CPU first, so that other tests do not add to a measured time."""

    def set_nice(value: int) -> None:
        for pid in pids:
            with suppress(OSError):  # a kernel without autogroups
                Path(f"/proc/{pid}/autogroup").write_text(str(value))

    set_nice(-15)
    try:
        yield
    finally:
        set_nice(0)


async def heals(lab: Lab, agents: Sequence[Agent]) -> list[Status]:
    """Heal the partition, and check that the agents agree in time."""
    with preferred(["self", *[await agent.process.pid() for agent in agents]]):
        await lab.heal()
        began = time.monotonic()
        seen = await until(agents, lambda seen: sees(5, seen) and agree(seen), AGREED, "all agree after healing")
        took = time.monotonic() - began
    print(f"agreed {took:.2f} s after healing")
    assert took <= AGREED
    return seen


async def ends_as_one(agents: Sequence[Agent], majority: Sequence[Agent], cluster_id: str) -> None:
    seen = await until(agents, lambda seen: is_ready(seen) and agree(seen), FORMED, "Kubernetes runs on all")
    assert {status["cluster_id"] for status in seen} == {cluster_id}
    assert sorted(status["me"]["role"] for status in seen) == ["master", *["worker"] * 4]
    assert clusters_begun(agents) == clusters_begun(majority) == 1


async def test_nodes_that_start_partitioned_agree_within_five_seconds_of_healing(lab: Lab) -> None:
    machines = await machines_of(lab, 5)
    await lab.partition(machines[:3], machines[3:])
    began = time.monotonic()
    agents = await launch(machines, await expecting(machines[0], "--nodes", "5"))
    majority, minority = agents[:3], agents[3:]
    seen = await until(majority, is_ready, FORMED, "the three have a cluster")
    [cluster_id] = {status["cluster_id"] for status in seen}
    await until(minority, lambda seen: sees(2, seen), 15, "the two see each other")
    await stays_apart(minority, began + (APART if is_thorough() else SHORTLY))
    assert "at most one cluster" in (await heals(lab, agents))[0]["guarantee"]
    await ends_as_one(agents, majority, cluster_id)


@pytest.mark.thorough
@pytest.mark.parametrize("apart", [SHORTLY, APART] if is_thorough() else [SHORTLY])
async def test_five_nodes_partitioned_just_after_discovery_agree_within_five_seconds_of_healing(
    lab: Lab, apart: float
) -> None:
    machines = await machines_of(lab, 5)
    network = await expecting(machines[0], "--nodes", "5")
    # The fifth node starts late, so that the partition begins before the election.
    early = await launch([*machines[:2], *machines[3:]], network)
    seen = await until(early, lambda seen: sees(4, seen), 15, "four have met")
    await lab.partition(machines[:3], machines[3:])
    began = time.monotonic()
    assert [status["cluster_id"] for status in seen] == [None] * 4
    majority, minority = [*early[:2], *await launch(machines[2:3], network)], early[2:]
    seen = await until(majority, is_ready, FORMED, "the three have a cluster")
    [cluster_id] = {status["cluster_id"] for status in seen}
    await stays_apart(minority, began + apart)
    agents = [*majority, *minority]
    await heals(lab, agents)
    await ends_as_one(agents, majority, cluster_id)


@pytest.mark.thorough
async def test_without_a_node_count_the_election_waits_for_known_machines_during_a_partition(lab: Lab) -> None:
    machines = await machines_of(lab, 5)
    agents = await launch(machines, await expecting(machines[0]))
    seen = await until(agents, lambda seen: sees(5, seen), 8, "five have met, before anything is decided")
    await lab.partition(machines[:3], machines[3:])
    assert [status["cluster_id"] for status in seen] == [None] * 5
    assert all("as long as nodes know of each other" in status["guarantee"] for status in seen)
    await stays_apart(agents, time.monotonic() + (25 if is_thorough() else SHORTLY))
    await lab.heal()
    await until(agents, lambda seen: sees(5, seen), AGREED, "they see each other again")
    [cluster_id] = {status["cluster_id"] for status in await until(agents, agree, FORMED, "a decision")}
    await ends_as_one(agents, agents, cluster_id)


@pytest.mark.thorough
async def test_without_a_node_count_only_one_of_two_separate_clusters_accepts_new_nodes(
    lab: Lab,
) -> None:
    machines = await machines_of(lab, 5)
    await lab.partition(machines[:3], machines[3:])
    agents = await launch(machines, await expecting(machines[0]))
    majority, minority = agents[:3], agents[3:]
    seen = await until(agents, is_ready, FORMED, "both parts have a cluster")
    stays, other = (seen[at]["cluster_id"] for at in (0, 3))
    assert [status["cluster_id"] for status in seen] == [stays] * 3 + [other] * 2
    assert stays != other
    for agent, status in zip(agents, seen, strict=True):
        if status["me"]["role"] == "master":  # an unused cluster would move by itself
            await agent.machine.run("kairos", "get-kubeconfig", "--timeout", "1m")
    await lab.heal()
    # Neither side is looking for the other, so they meet at the next discovery announcement.
    await until(agents, lambda seen: sees(5, seen), 70, "they meet")
    seen = await until(minority, lambda seen: all(s["phase"] == "fenced" for s in seen), AGREED, "one is fenced off")
    assert all(status["me"]["engine"] == "ready" for status in seen), "what it runs is left to it"
    assert (await minority[0].machine.run("kairos", "doctor", check=False)).code == 1
    for agent in minority:
        await agent.machine.run("kairos", "cluster", "adopt", stays)
    seen = await until(agents, lambda seen: is_ready(seen) and agree(seen), FORMED, "one cluster, by their operator")
    assert {status["cluster_id"] for status in seen} == {stays}
    assert clusters_begun(majority) == 1
