"""The cluster lifecycle: topologies, failures and configuration changes."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Sequence

import pytest
import yaml

from kairos_testing.agents import Agent, Network, Status, install_engine, statuses, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError

pytestmark = pytest.mark.system

FORMED = 60.0
"""Timeout in seconds for a cluster to form. It takes 2 to 5 s on an idle machine."""

EIP = "192.168.77.200"


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


def roles(seen: Sequence[Status]) -> list[str]:
    return sorted(status["me"]["role"] for status in seen)


def character(status: Status) -> tuple[str, str, str, str]:
    """Return the state that must survive a restart."""
    me = status["me"]
    return me["peer"], me["address"], me["role"], status["cluster_id"]


async def started(lab: Lab, nodes: int, network: Network, extra: str = "", **p2p: object) -> list[Agent]:
    """Start agents concurrently on new machines. `extra` is appended to each configuration."""
    install_engine(lab)
    await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(nodes)])
    agents = [Agent(machine) for machine in lab.machines]
    for agent in agents:
        agent.configure(network.cloud_config(**p2p) + extra)
    await asyncio.gather(*[agent.start() for agent in agents])
    return agents


async def k3s_arguments(agent: Agent) -> str:
    """Return the command line of a machine's k3s, waiting if it is restarting."""
    async with asyncio.timeout(FORMED):
        while True:
            for line in (await agent.machine.run("ps", "-ww", "-eo", "args")).stdout.splitlines():
                if " server " in f"{line} " or " agent " in f"{line} ":
                    return line
            await asyncio.sleep(0.2)


async def until_listed(master: Agent, nodes: Sequence[Agent]) -> None:
    """Wait until a master lists these nodes. Replication between servers takes a moment."""
    deadline = asyncio.get_running_loop().time() + FORMED
    listed = ""
    while not all(node.name in listed for node in nodes):
        assert asyncio.get_running_loop().time() < deadline, f"{master.name} lists only:\n{listed}"
        await asyncio.sleep(0.2)
        listed = (await master.machine.run("k3s", "kubectl", "get", "nodes", check=False)).stdout


async def until_members(master: Agent, nodes: Sequence[Agent]) -> None:
    """Wait until exactly these nodes are etcd members. The fake servers replicate the list with a delay."""
    deadline = asyncio.get_running_loop().time() + FORMED
    members: list[str] = []
    while sorted(members) != sorted(node.name for node in nodes):
        assert asyncio.get_running_loop().time() < deadline, f"{master.name} has only the members {members}"
        await asyncio.sleep(0.2)
        told = await master.machine.run("k3s", "kubectl", "get", "--raw", "/stand-in/members", check=False)
        members = list(json.loads(told.stdout)) if told.code == 0 else []


async def until_master_lacks_its_address(agents: Sequence[Agent]) -> Agent:
    """Wait until a master lacks only the elastic IP. A kube-vip pod would hold it, but no pods run here."""

    def lacks_address(status: Status) -> bool:
        return status["me"]["role"] == "master" and "the elastic IP" in status["me"]["message"]

    seen = await until(agents, lambda seen: any(map(lacks_address, seen)), FORMED, "a master without its elastic IP")
    [master] = [agent for agent, status in zip(agents, seen, strict=True) if lacks_address(status)]
    return master


async def k3s_pid(agent: Agent) -> str:
    """Return the PID of a machine's k3s, or "" while it is starting."""
    [file] = [agent.machine.path(f"/run/kairos/{name}.pid") for name in ("k3s", "k3s-agent")
              if agent.machine.path(f"/run/kairos/{name}.pid").exists()]  # fmt: skip
    return file.read_text().partition(" ")[0]


@pytest.mark.smoke("election", "discovery_mdns", "transport_tls")
async def test_three_masters_and_two_workers_survive_the_loss_of_a_master(lab: Lab) -> None:
    agents = await started(lab, 5, Network.new(5, 2))
    seen = await until(agents, all_ready, FORMED, "a cluster with three masters")
    assert roles(seen) == ["master/clusterinit", "master/ha", "master/ha", "worker", "worker"]
    by_role = {status["me"]["role"]: agent for agent, status in zip(agents, seen, strict=True)}
    begun = [agent for agent in agents if "--cluster-init" in await k3s_arguments(agent)]
    assert begun == [by_role["master/clusterinit"]]
    other = by_role["master/ha"]
    await until_listed(other, agents)  # unlike etcd, the fake k3s acknowledges writes before replicating them
    saved = (await other.machine.run("kairos", "get-kubeconfig")).stdout
    assert "server: https://127.0.0.1:" in saved
    worker = by_role["worker"].machine  # it prefers the first master
    worker.path("/run/kubeconfig").write_text(saved)
    await by_role["master/clusterinit"].machine.power_off()
    assert other.name in (await worker.run("k3s", "kubectl", "--kubeconfig", "/run/kubeconfig", "get", "nodes")).stdout
    left = [agent for agent in agents if agent is not begun[0]]
    # Any other master still provides a kubeconfig for a working server.
    await until_listed(other, agents)
    direct = (await other.machine.run("kairos", "get-kubeconfig", "--direct")).stdout
    assert f"server: https://{seen[agents.index(other)]['me']['address']}:6443" in direct
    assert all_ready([status for status in await statuses(left) if status])


async def test_a_machine_without_p2p_runs_k3s_alone_and_keeps_its_state_after_a_restart(lab: Lab) -> None:
    install_engine(lab)
    agent = Agent(await lab.add("single"))
    agent.configure("#cloud-config\nk3s:\n  enabled: true\n  args:\n  - --disable=traefik\n")
    await agent.start()
    [first] = await until([agent], all_ready, FORMED, "k3s on one machine")
    assert first["me"]["role"] == "master"
    assert "--disable=traefik" in await k3s_arguments(agent)
    pid = await k3s_pid(agent)
    await agent.stop()
    await agent.start()
    [second] = await until([agent], all_ready, FORMED, "k3s on one machine again")
    assert (character(second), await k3s_pid(agent)) == (character(first), pid)


@pytest.mark.thorough
async def test_a_first_master_whose_node_was_deleted_rejoins_the_existing_cluster(lab: Lab) -> None:
    agents = await started(lab, 3, Network.new(3, 2))
    seen = await until(agents, all_ready, FORMED, "a cluster with three masters")
    by_role = {status["me"]["role"]: agent for agent, status in zip(agents, seen, strict=True)}
    first, other = by_role["master/clusterinit"], by_role["master/ha"]
    await until_listed(other, agents)
    assert "--cluster-init" in await k3s_arguments(first), "what runs was not started afresh"
    await other.machine.run("k3s", "kubectl", "delete", "node", first.name)
    await until([first], lambda seen: "kairos engine restart" in seen[0]["me"]["message"], FORMED, "it gives advice")
    await first.machine.run("kairos", "engine", "restart")
    await until(agents, all_ready, FORMED, "it is back")
    assert "--server=" in await k3s_arguments(first)
    for master in agents:
        await until_members(master, agents)


@pytest.mark.thorough
async def test_masters_share_an_external_database(lab: Lab) -> None:
    database = lab.programs / "cluster.db"
    ha = {"enable": True, "master_nodes": 1, "external_db": f"sqlite://{database}"}
    agents = await started(lab, 3, Network.new(3), auto={"ha": ha})
    seen = await until(agents, all_ready, FORMED, "a cluster on a database")
    assert roles(seen) == ["master/clusterinit", "master/ha", "worker"]
    for agent in agents:
        arguments = await k3s_arguments(agent)
        assert "--cluster-init" not in arguments
        assert str(database) not in arguments, "it may hold a password"
    masters = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] != "worker"]
    for master in masters:
        assert "--tls-san=" in await k3s_arguments(master)
        await until_listed(master, agents)


@pytest.mark.smoke("net_kubevip")
async def test_without_the_vpn_workers_join_through_the_elastic_ip(lab: Lab) -> None:
    extra = yaml.safe_dump({"kubevip": {"eip": EIP}})
    agents = await started(lab, 3, Network.new(3), extra, vpn={"create": False, "use": False})
    master = await until_master_lacks_its_address(agents)
    manifests = master.machine.path("/var/lib/rancher/k3s/server/manifests")
    assert EIP in (manifests / "kubevip.yaml").read_text()
    assert f"--tls-san={EIP}" in await k3s_arguments(master)
    await master.machine.run("ip", "address", "add", f"{EIP}/32", "dev", "eth0")
    seen = await until(agents, all_ready, FORMED, "workers that joined through the elastic IP")
    assert roles(seen) == ["master", "worker", "worker"]
    for agent in agents:
        assert "--node-ip=192.168.77." in await k3s_arguments(agent)
        assert f"--node-ip={EIP}" not in await k3s_arguments(agent)
        assert (await agent.machine.run("ip", "link", "show", "kairos0", check=False)).code != 0
    assert f"https://{EIP}:6443" in (await master.machine.run("kairos", "get-kubeconfig")).stdout


@pytest.mark.thorough
async def test_an_elastic_ip_works_with_an_api_server_on_another_port(lab: Lab) -> None:
    extra = {"kubevip": {"eip": EIP, "static_pod": True}, "k3s": {"args": ["--https-listen-port=7443"]}}
    agents = await started(lab, 2, Network.new(2), yaml.safe_dump(extra))
    master = await until_master_lacks_its_address(agents)
    pod = yaml.safe_load(master.machine.path("/var/lib/rancher/k3s/agent/pod-manifests/kubevip.yaml").read_text())
    assert {"name": "port", "value": "7443"} in pod["spec"]["containers"][0]["env"]
    await master.machine.run("ip", "address", "add", f"{EIP}/32", "dev", "eth0")
    await until(agents, all_ready, FORMED, "a cluster behind the elastic IP")
    assert f"https://{EIP}:7443" in (await master.machine.run("kairos", "get-kubeconfig")).stdout


@pytest.mark.thorough
async def test_an_elastic_ip_change_takes_effect_when_the_agents_restart(lab: Lab) -> None:
    other, network = "192.168.77.201", Network.new(2)
    agents = await started(lab, 2, network, yaml.safe_dump({"kubevip": {"eip": EIP}}), vpn={"create": False})
    master = await until_master_lacks_its_address(agents)
    await master.machine.run("ip", "address", "add", f"{EIP}/32", "dev", "eth0")
    await until(agents, all_ready, FORMED, "a cluster behind the first elastic IP")
    await master.machine.run("ip", "address", "delete", f"{EIP}/32", "dev", "eth0")
    for agent in agents:
        await agent.stop()
        agent.configure(network.cloud_config(vpn={"create": False}) + yaml.safe_dump({"kubevip": {"eip": other}}))
        await agent.start()
    assert await until_master_lacks_its_address(agents) is master
    await master.machine.run("ip", "address", "add", f"{other}/32", "dev", "eth0")
    await until(agents, all_ready, FORMED, "a cluster behind the second")
    assert f"--tls-san={other}" in await k3s_arguments(master)
    assert f"--tls-san={EIP}" not in await k3s_arguments(master)
    manifest = (master.machine.path("/var/lib/rancher/k3s/server/manifests") / "kubevip.yaml").read_text()
    assert other in manifest
    assert EIP not in manifest
    assert f"https://{other}:6443" in (await master.machine.run("kairos", "get-kubeconfig")).stdout
    [worker] = [agent for agent in agents if agent is not master]
    environment = worker.machine.path("/etc/rancher/k3s").glob("*.env")
    assert any(f"K3S_URL=https://{other}:6443" in file.read_text().replace('"', "") for file in environment)
    deployed = ("k3s", "kubectl", "get", "--raw", "/stand-in/objects")
    assert "DaemonSet/kube-system/kube-vip-ds" in (await master.machine.run(*deployed)).stdout
    for agent in agents:
        await agent.stop()
        agent.configure(network.cloud_config())
        await agent.start()

    async def has_no_kube_vip() -> None:
        if "kube-vip" in (await master.machine.run(*deployed)).stdout:
            raise LabError("kube-vip is still deployed")

    await eventually(has_no_kube_vip, FORMED)  # the master restarts k3s when it has its turn
    await until(agents, all_ready, FORMED, "a cluster without an elastic IP")


async def test_a_cluster_recovers_its_state_after_all_machines_lose_power(lab: Lab) -> None:
    agents = await started(lab, 4, Network.new(4, 1))
    before = await until(agents, all_ready, FORMED, "a cluster")
    await asyncio.gather(*[agent.machine.power_off() for agent in agents])
    await asyncio.gather(*[agent.machine.power_on() for agent in agents])
    await asyncio.gather(*[agent.start() for agent in agents])
    after = await until(agents, all_ready, FORMED, "the cluster again")
    assert [character(status) for status in after] == [character(status) for status in before]


async def test_workers_join_a_master_whose_api_server_uses_another_port(lab: Lab) -> None:
    agents = await started(lab, 2, Network.new(2), "k3s:\n  args: [--https-listen-port=7443]\n")
    await until(agents, all_ready, FORMED, "a cluster at another port")


@pytest.mark.thorough
async def test_workers_join_a_master_that_has_an_agent_token(lab: Lab) -> None:
    agents = await started(lab, 2, Network.new(2), "k3s:\n  args: [--agent-token=agents-only-secret]\n")
    await until(agents, all_ready, FORMED, "a cluster with a token for agents")


async def test_changed_arguments_restart_k3s_only_on_the_affected_nodes(lab: Lab) -> None:
    network = Network.new(3)
    agents = await started(lab, 3, network)
    before = await until(agents, all_ready, FORMED, "a cluster")
    pids = [await k3s_pid(agent) for agent in agents]
    changed = next(agent for agent, status in zip(agents, before, strict=True) if status["me"]["role"] == "worker")
    changed.configure(network.cloud_config() + yaml.safe_dump({"k3s-agent": {"args": ["--node-label=line=7"]}}))
    for agent in agents:  # restarting an agent without changes must not restart k3s
        await agent.stop()
        await agent.start()
    await until(agents, all_ready, FORMED, "the cluster again")
    now = [await k3s_pid(agent) for agent in agents]
    assert [pid != was for pid, was in zip(now, pids, strict=True)] == [agent is changed for agent in agents]
    assert "--node-label=line=7" in await k3s_arguments(changed)


@pytest.mark.thorough
async def test_a_worker_whose_disk_was_wiped_joins_again(lab: Lab) -> None:
    agents = await started(lab, 3, Network.new(3))
    before = await until(agents, all_ready, FORMED, "a cluster")
    [wiped, *_] = [a for a, status in zip(agents, before, strict=True) if status["me"]["role"] == "worker"]
    was = before[agents.index(wiped)]
    config = wiped.machine.path("/etc/kairos/kairos.yaml").read_text()
    await wiped.machine.power_off()
    shutil.rmtree(wiped.machine.directory / "disk/var/lib")
    await wiped.machine.power_on()
    wiped.configure(config)
    await wiped.start()
    [now] = await until([wiped], all_ready, FORMED, "the wiped machine joins")
    assert now["me"]["role"] == "worker"
    assert now["me"]["peer"] != was["me"]["peer"], "its identity went with the disk"
    assert now["cluster_id"] == was["cluster_id"]
