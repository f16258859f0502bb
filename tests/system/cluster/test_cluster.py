"""Cluster formation with real agents that share only a token."""

import asyncio
import json
import signal
import time
from collections.abc import Iterable
from typing import Any

import pytest

from kairos_testing.agents import Agent, Network, Status, install_engine, launch, statuses, until
from kairos_testing.demo import fetch_kubeconfig
from kairos_testing.lab import Lab
from kairos_testing.mesh import ping, reach
from kairos_testing.repeats import repeats

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 2 s on an idle machine."""

RECOVERED = 10.0
"""The documented limit in seconds for a restarted agent to recover its state."""


async def cluster(lab: Lab, nodes: int, ha_masters: int = 0) -> tuple[list[Agent], Network]:
    """Start agents concurrently on new machines, and wait until Kubernetes is ready on all.

    Exactly one of them may initialise the cluster, whatever the start order.
    """
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(nodes)])
    network = Network.new(nodes, ha_masters)
    agents = await launch(lab.machines, network)
    seen = await until(agents, all_ready, FORMED, "a cluster")
    assert sum(role in ("master", "master/clusterinit") for role in roles(seen)) == 1
    return agents, network


async def joins(lab: Lab, name: str, network: Network, **p2p: Any) -> Agent:
    agent = Agent(await lab.add(name))
    agent.configure(network.cloud_config(**p2p))
    await agent.start()
    return agent


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


def all_see(count: int, seen: list[Status]) -> bool:
    return all(sum(machine["alive"] for machine in status["machines"]) == count for status in seen)


def roles(seen: Iterable[Status | None]) -> list[str]:
    return sorted(status["me"]["role"] or "" for status in seen if status)


def character(status: Status) -> tuple[str, str, str]:
    """Return the state that must survive a restart."""
    return status["me"]["peer"], status["me"]["address"], status["me"]["role"]


async def kubernetes_nodes(agent: Agent) -> str:
    return (await agent.machine.run("k3s", "kubectl", "get", "nodes", check=False)).stdout


@pytest.mark.thorough
async def test_a_sixth_machine_joins_a_cluster_of_five_as_a_worker(lab: Lab) -> None:
    agents, network = await cluster(lab, 5)
    seen = await until(agents, lambda seen: all_see(5, seen), 10, "everybody sees everybody")
    assert roles(seen) == ["master", *["worker"] * 4]
    assert len({status["cluster_id"] for status in seen}) == 1

    sixth = await joins(lab, "node-6", network)
    late = await until([*agents, sixth], lambda seen: all_ready(seen) and all_see(6, seen), 30, "the sixth joins")
    assert late[-1]["me"]["role"] == "worker"
    assert [character(status) for status in late[:-1]] == [character(status) for status in seen]

    addresses = {agent.machine: status["me"]["address"] for agent, status in zip([*agents, sixth], late, strict=True)}
    await reach(addresses, timeout=10)
    [master] = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] == "master"]
    listed = await kubernetes_nodes(master)
    assert all(f"node-{number}" in listed for number in range(1, 7))


async def test_pings_to_vpn_addresses_use_the_tunnel(lab: Lab) -> None:
    agents, _ = await cluster(lab, 2)
    [own, address] = [status["me"]["address"] for status in await statuses(agents) if status]
    assert "dev kairos0" in (await agents[0].machine.run("ip", "route", "get", address)).stdout
    await reach({agents[0].machine: own, agents[1].machine: address}, 5)
    # Without the tunnel the address is unreachable: the lab's bridge does not route it.
    await agents[0].stop(signal.SIGKILL)  # otherwise it brings the tunnel up again
    await agents[0].machine.run("ip", "link", "set", "kairos0", "down")
    assert await ping(agents[0].machine, address) is None


async def test_a_killed_agent_restarts_with_the_same_identity_role_and_address(lab: Lab) -> None:
    agents, _ = await cluster(lab, 4, ha_masters=2)
    before = [status for status in await statuses(agents) if status]
    assert roles(before) == ["master/clusterinit", "master/ha", "master/ha", "worker"]
    for agent, was in zip(agents, before, strict=True):
        await agent.stop(signal.SIGKILL)
        began = time.monotonic()
        await agent.start()
        [now] = await until([agent], all_ready, RECOVERED, f"{agent.machine.name} is back")
        assert character(now) == character(was)
        assert time.monotonic() - began < RECOVERED
        other = next(other for other in agents if other is not agent)
        other_address = before[agents.index(other)]["me"]["address"]
        await reach({agent.machine: now["me"]["address"], other.machine: other_address}, RECOVERED)
    assert roles(await statuses(agents)) == roles(before)


async def test_kubernetes_restarts_when_the_vpn_interface_is_deleted(lab: Lab) -> None:
    agents, _ = await cluster(lab, 2)
    machine = agents[1].machine

    async def started() -> str:
        return (await machine.run("pgrep", "-f", "k3s (server|agent)", check=False)).stdout

    before, deadline = await started(), time.monotonic() + RECOVERED
    assert before
    await machine.run("ip", "link", "delete", "kairos0")
    while not set((await started()).split()) - set(before.split()):
        assert time.monotonic() < deadline, "k3s runs on without its interface"
        await asyncio.sleep(0.2)
    await until(agents, all_ready, RECOVERED, "it is back")


async def test_get_kubeconfig_reports_that_there_is_no_cluster_yet(lab: Lab) -> None:
    install_engine(lab)
    alone = await joins(lab, "alone", Network.new(2))
    await until([alone], lambda seen: True, 10, "the agent answers")
    answer = await alone.machine.run("kairos", "get-kubeconfig", check=False)
    assert (answer.code, answer.stdout) == (1, "")
    assert len(answer.stderr.strip().splitlines()) == 1


async def test_each_machine_gets_its_configured_role_including_the_role_none(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(2)  # a node with role none does not count
    wishes = {"boss": "master", "hand": "worker", "guest": "none"}
    agents = [await joins(lab, name, network, role=role) for name, role in wishes.items()]

    def settled(seen: list[Status]) -> bool:
        return all_ready(seen[:2]) and all_see(3, seen)

    seen = await until(agents, settled, FORMED, "forced roles")
    assert [status["me"]["role"] for status in seen] == ["master", "worker", "none"]
    assert seen[2]["me"]["engine"] in ("", "absent")
    assert "guest" not in await kubernetes_nodes(agents[0])
    assert (await agents[2].machine.run("pgrep", "-f", "k3s", check=False)).code == 1


@pytest.mark.parametrize("attempt", range(repeats(1, 3)))
async def test_two_machines_that_start_together_never_both_create_a_cluster(lab: Lab, attempt: int) -> None:
    agents, _ = await cluster(lab, 2)
    seen = await statuses(agents)
    assert roles(seen) == ["master", "worker"]


async def test_two_equal_partitions_form_one_cluster_only_after_the_network_heals(lab: Lab) -> None:
    install_engine(lab)
    machines = [await lab.add(f"node-{number + 1}") for number in range(4)]
    await lab.partition(machines[:2], machines[2:])
    agents = await launch(machines, Network.new(4), minimum_nodes=2)
    await until(agents, lambda seen: all_see(2, seen), 15, "each half sees itself")
    await asyncio.sleep(3)  # check that nothing happens
    assert roles(await statuses(agents)) == [""] * 4
    await lab.heal()
    seen = await until(agents, all_ready, FORMED, "one cluster after the halves met")
    assert roles(seen) == ["master", "worker", "worker", "worker"]
    assert len({status["cluster_id"] for status in seen}) == 1


async def test_a_single_machine_forms_a_cluster_if_only_one_node_is_expected(lab: Lab) -> None:
    [agent], _ = await cluster(lab, 1)
    [status] = await statuses([agent])
    assert status is not None
    assert status["me"]["role"] == "master"
    answer = await agent.machine.run("kairos", "get-kubeconfig")
    assert "clusters:" in answer.stdout


async def test_a_machine_with_another_token_cannot_join(lab: Lab) -> None:
    agents, _ = await cluster(lab, 2)
    non_member = await joins(lab, "stranger", Network.new(2))
    [alone] = await until([non_member], lambda seen: True, 10, "the non-member responds")
    await asyncio.sleep(3)  # check that nothing happens
    [alone] = await until([non_member], lambda seen: True, 10, "the non-member responds")
    assert [machine["name"] for machine in alone["machines"]] == ["stranger"]
    await until(agents, lambda seen: all_see(2, seen), 10, "the two see each other and nobody else")


async def test_the_agents_log_shows_the_names_of_other_machines_instead_of_their_peer_ids(lab: Lab) -> None:
    (agent, other), _ = await cluster(lab, 2)
    [status] = await until([other], lambda _: True, FORMED, "the status")
    assert agent.process is not None
    log = agent.process.log.read_text()
    assert f"{other.name} is online" in log
    assert status["me"]["peer"][-8:] not in log


async def test_the_status_command_prints_the_agents_status(lab: Lab) -> None:
    [agent], _ = await cluster(lab, 1)
    printed = json.loads((await agent.machine.run("kairos", "status", "--json")).stdout)
    told = await agent.status()
    assert told is not None
    assert printed["me"]["peer"] == told["me"]["peer"]
    assert set(printed) >= {"me", "phase", "machines", "milestones", "drops"}


async def test_no_secret_appears_in_the_process_list_or_a_log(lab: Lab) -> None:
    _, network = await cluster(lab, 2)
    laptop = await lab.add("laptop")
    await fetch_kubeconfig(laptop, network)
    token = network.token[40:80]
    for machine in lab.machines:
        arguments = (await machine.run("ps", "-eo", "args", "-ww")).stdout
        logs = "".join(log.read_text(errors="replace") for log in (machine.directory / "log").glob("*.log"))
        assert "kairos" in arguments
        assert token not in arguments + logs
        join_token = machine.directory / "disk/var/lib/rancher/k3s/server/node-token"
        if join_token.exists():
            assert join_token.read_text().strip() not in arguments + logs
