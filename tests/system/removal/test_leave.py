"""`kairos leave`, graceful and forced, rejoining as a new node, and the replacement of masters."""

from __future__ import annotations

import asyncio
import json
import time

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, statuses, until
from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 2 to 5 s on an idle machine."""


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def formed(lab: Lab, nodes: int, network: Network, **p2p: object) -> tuple[list[Agent], dict[str, Agent]]:
    """Form a cluster. Return its agents, and one agent of each role."""
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(nodes)])
    agents = await launch(lab.machines, network, **p2p)
    seen = await until(agents, all_ready, FORMED, "a cluster")
    return agents, {status["me"]["role"]: agent for agent, status in zip(agents, seen, strict=True)}


async def listed(master: Agent) -> list[str]:
    """Return the node names from a master's API server, or none if it does not respond."""
    shown = await master.machine.run("k3s", "kubectl", "get", "nodes", "-o", "name", check=False)
    return sorted(line.removeprefix("node/") for line in shown.stdout.split())


async def eventually(master: Agent, names: list[str]) -> None:
    """Wait until an API server lists just these nodes."""
    deadline = time.monotonic() + FORMED
    while (found := await listed(master)) != sorted(names):
        assert time.monotonic() < deadline, f"{master.name} lists {found}, not {names}"
        await asyncio.sleep(0.2)


async def leaves_no_trace(agent: Agent) -> None:
    """Check that a machine has no Kubernetes data, VPN state or node identity left."""
    await mark_of(agent)
    running = (await agent.machine.run("ps", "-ww", "-eo", "args")).stdout
    assert "k3s server" not in running
    assert "k3s agent" not in running
    assert (await agent.machine.run("ip", "link", "show", "kairos0", check=False)).code != 0
    assert sorted(file.name for file in agent.machine.path("/var/lib/kairos").iterdir()) == ["left", "lock"]
    rancher = agent.machine.path("/var/lib/rancher")
    assert not rancher.exists() or not [file for file in rancher.rglob("*") if file.is_file()]


async def mark_of(agent: Agent) -> None:
    """Wait until a machine has erased its state. It writes a marker first, and deletes its identity last."""
    deadline, state = time.monotonic() + FORMED, agent.machine.path("/var/lib/kairos")
    while not (state / "left").exists() or (state / "identity").exists() or (state / "machine").exists():
        assert time.monotonic() < deadline, f"{agent.name} has not left"
        await asyncio.sleep(0.1)


def others_of(agents: list[Agent], gone: Agent) -> list[Agent]:
    return [agent for agent in agents if agent is not gone]


async def of_role(agents: list[Agent], *roles: str) -> Agent:
    """Return the first agent that has one of these roles, in the order of the roles."""
    found = {
        status["me"]["role"]: agent for agent, status in zip(agents, await statuses(agents), strict=True) if status
    }
    return next(found[role] for role in roles if role in found)


@pytest.mark.timeout(300)  # three machines leave and rejoin in turn: 40 s on an idle machine
@pytest.mark.thorough
async def test_machines_of_every_role_can_leave_and_rejoin_as_new_nodes(lab: Lab) -> None:
    agents, _ = await formed(lab, 4, Network.new(4, 2))
    # The first master leaves last. Its replacement joins the existing cluster, and so does it when it returns.
    for role in ("worker", "master/ha", "master/clusterinit"):
        leaving = await of_role(agents, role)
        await leaves_and_comes_back(agents, leaving, await of_role(others_of(agents, leaving), "master/ha"))


async def leaves_and_comes_back(agents: list[Agent], leaving: Agent, master: Agent) -> None:
    """Make one of four machines leave and rejoin, and check that the others keep no trace of it.

    The worker replaces a master that leaves, so the other three are all masters. `master` is an existing one.
    """
    await eventually(master, [agent.name for agent in agents])
    told = await leaving.machine.run("kairos", "leave")
    assert "This machine has left the network." in told.stdout
    rest = others_of(agents, leaving)
    await eventually(master, [agent.name for agent in rest])
    await leaves_no_trace(leaving)

    def knows_only_the_rest(seen: list[Status]) -> bool:
        names = sorted(agent.name for agent in rest)
        return all(sorted(machine["name"] for machine in status["machines"]) == names for status in seen)

    def are_masters(seen: list[Status]) -> bool:
        return all_ready(seen) and all(status["me"]["role"].startswith("master/") for status in seen)

    await until(rest, lambda seen: knows_only_the_rest(seen) and are_masters(seen), FORMED, "three masters forget it")
    for agent in rest:
        await eventually(agent, [other.name for other in rest])
    leases = json.loads((await master.machine.run("kairos", "ledger", "get", "leases", "--json")).stdout)
    assert len(leases) == len(rest), "its address was given back"
    # The machine stays out of the network until `kairos join` is run.
    assert (await leaving.machine.run("kairos", "status", check=False)).code != 0
    assert "can rejoin" in (await leaving.machine.run("kairos", "join")).stdout
    seen = await until(agents, all_ready, FORMED, "it is back")
    [now] = [status["me"] for agent, status in zip(agents, seen, strict=True) if agent is leaving]
    assert now["role"] in ("worker", "master/ha")
    await eventually(master, [agent.name for agent in agents])


async def test_the_only_master_does_not_leave_unless_it_is_forced(lab: Lab) -> None:
    agents, by_role = await formed(lab, 2, Network.new(2))
    master, worker = by_role["master"], by_role["worker"]
    refused = await master.machine.run("kairos", "leave", check=False)
    assert refused.code != 0
    assert "the only master" in refused.stderr
    assert (await listed(master)) == sorted(agent.name for agent in agents)
    await worker.machine.run("kairos", "leave", "--force")
    await leaves_no_trace(worker)
    await master.machine.run("kairos", "leave", "--force")
    await leaves_no_trace(master)


@pytest.mark.thorough
async def test_a_node_with_the_role_none_stays_out_of_the_cluster_until_its_role_changes(lab: Lab) -> None:
    agents, by_role = await formed(lab, 3, Network.new(3))
    master = by_role["master"]
    worker = by_role["worker"]
    await master.machine.run("kairos", "role", "set", worker.name, "none")

    def without(seen: list[Status]) -> bool:
        return seen[0]["me"]["role"] == "none" and seen[0]["phase"] == "ready"

    await until([worker], without, FORMED, "it has no role")
    await eventually(master, [agent.name for agent in others_of(agents, worker)])
    await master.machine.run("kairos", "role", "set", worker.name, "auto")
    await until(agents, all_ready, FORMED, "it is back")
    await eventually(master, [agent.name for agent in agents])


@pytest.mark.thorough
async def test_an_interrupted_leave_resumes_after_the_agent_restarts(lab: Lab) -> None:
    agents, by_role = await formed(lab, 3, Network.new(3))
    master, worker = by_role["master"], by_role["worker"]
    # No master can remove the node while the master's agent is stopped, so the leave is still in progress.
    await master.stop()
    asked = await worker.machine.run("kairos", "leave", "--timeout", "1", check=False)
    assert "not removed yet" in asked.stderr
    await worker.stop()
    await master.start()
    await worker.start()
    await eventually(master, [agent.name for agent in others_of(agents, worker)])
    await leaves_no_trace(worker)


@pytest.mark.thorough
async def test_a_first_master_that_is_lost_is_replaced_and_comes_back_as_a_worker(lab: Lab) -> None:
    ha = {"enable": True, "master_nodes": 2, "replace_after": 10}
    agents, by_role = await formed(lab, 4, Network.new(4, 2), auto={"ha": ha})
    first = by_role["master/clusterinit"]
    # Unlike etcd, the fake k3s acknowledges writes before they are replicated.
    masters = others_of(agents, by_role["worker"])
    await asyncio.gather(*[eventually(master, [agent.name for agent in agents]) for master in masters])
    await first.machine.power_off()
    rest = others_of(agents, first)

    def three_masters(seen: list[Status]) -> bool:
        return all_ready(seen) and [status["me"]["role"] for status in seen].count("master/ha") == 3

    seen = await until(rest, three_masters, FORMED, "a worker takes its place")
    assert {status["cluster_id"] for status in seen} == {seen[0]["cluster_id"]}
    for master in rest:  # all remaining nodes
        await eventually(master, [agent.name for agent in rest])
        assert "server: https://" in (await master.machine.run("kairos", "get-kubeconfig")).stdout

    await first.machine.power_on()
    await first.start()
    [back] = await until(
        [first], lambda seen: all_ready(seen) and seen[0]["me"]["role"] == "worker", FORMED, "it is back"
    )
    assert back["cluster_id"] == seen[0]["cluster_id"]
    await eventually(rest[0], [agent.name for agent in agents])
    members = json.loads((await rest[0].machine.run("k3s", "kubectl", "get", "--raw", "/stand-in/members")).stdout)
    assert sorted(members) == sorted(agent.name for agent in rest), "only running masters are etcd members"


async def test_a_machine_names_a_mount_that_stays_and_leaves_when_it_is_unmounted(lab: Lab) -> None:
    [master], _ = await formed(lab, 1, Network.new(1))
    machine = master.machine
    server = "/var/lib/rancher/k3s/server"
    point = f"{server}/db/snapshots"
    await machine.run("sh", "-c", f"mkdir -p /var/lib/nas/2019 {point} && mount --bind /var/lib/nas {point}")
    await machine.run("kairos", "leave", "--force", "--no-wait")
    await until([master], lambda seen: f"{point} is a mount point" in seen[0]["me"]["message"], FORMED, "the error")
    assert [path.name for path in machine.path(server).iterdir()] == ["db"]
    assert not machine.path("/etc/rancher/k3s/k3s.yaml").exists()
    await machine.run("umount", point)
    await leaves_no_trace(master)
    assert machine.path("/var/lib/nas/2019").exists()
