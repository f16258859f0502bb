"""Awkward but common hosts: cloned disks, the same address on every first NIC, a LAN inside the pod CIDR."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from kairos_sdk.overlay.lan import read_lan
from kairos_testing.agents import CONFIG, Agent, Network, agree, install_engine, launch, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

STEP = 60.0
"""Timeout in seconds for each step. A step takes 2 to 6 s on an idle machine."""

NAT = """
link add enp0s3 type veth peer name veth-nat
link set veth-nat up
address add 10.0.2.15/24 dev enp0s3
link set enp0s3 up
route replace default via 10.0.2.2 dev enp0s3
"""
"""Like VirtualBox's NAT interface: the same address and gateway on each machine, and no route between machines."""


async def ip(machine: Machine, batch: str) -> None:
    for line in filter(None, batch.splitlines()):
        await machine.run("ip", *line.split())


async def test_kubernetes_uses_the_reachable_interface_if_all_machines_have_the_same_default_ip(
    lab: Lab,
) -> None:
    install_engine(lab)
    machines = await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(3)])
    await asyncio.gather(*[ip(machine, NAT) for machine in machines])
    agents = await launch(machines, Network.new(3), vpn={"create": False})
    seen = await until(
        agents, lambda seen: agree(seen) and all(each["me"]["engine"] == "ready" for each in seen), STEP, "a cluster"
    )
    assert [each["me"]["address"] for each in seen] == [machine.ipv4 for machine in machines]
    # A restarted agent keeps that interface, even before it sees a peer.
    await agents[0].stop()
    await agents[0].start()
    [again] = await until(agents[:1], lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it is back")
    assert again["me"]["address"] == machines[0].ipv4


async def test_a_master_that_holds_the_elastic_ip_keeps_its_own_address_after_a_restart(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    eip = "192.168.77.99"
    agent = Agent(machine)
    agent.configure(Network.new(1).cloud_config(vpn={"create": False}, role="master") + f"kubevip: {{eip: {eip}}}\n")
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "starting", STEP, "it starts")
    # Add the address as kube-vip does, except that the kernel lists it first.
    await ip(machine, f"address flush dev eth0 scope global\naddress add {eip}/32 dev eth0")
    await ip(machine, f"address add {machine.ipv4}/24 dev eth0\nroute add default via 192.168.77.254")
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it serves")
    await agent.stop()
    await agent.start()
    [seen] = await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it serves again")
    assert seen["me"]["address"] == machine.ipv4
    assert seen["warnings"] == []


async def copied(lab: Lab, network: Network) -> list[Machine]:
    """Start an agent once on one machine, and copy its state to two others."""
    first, *others = await asyncio.gather(*[lab.add(f"node-{number + 1}") for number in range(3)])
    [agent] = await launch([first], network, role="none")
    await until([agent], lambda seen: bool(seen[0]["me"]["address"]), STEP, "it runs")
    await agent.stop()
    state, sockets = "/var/lib/kairos", shutil.ignore_patterns("*.sock")  # the data plane outlives its agent
    for machine in others:
        shutil.copytree(first.path(state), machine.path(state), ignore=sockets, dirs_exist_ok=True)
    return [first, *others]


async def test_cloned_disks_get_new_identities_at_their_first_start(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(3)
    machines = await copied(lab, network)
    before = (await machines[0].run("kairos", "uuid", "--state", "/var/lib/kairos")).stdout
    agents = await launch(machines, network)
    seen = await until(agents, lambda seen: agree(seen) and len(seen[0]["machines"]) == 3, STEP, "three nodes")
    assert len({each["me"]["peer"] for each in seen}) == 3
    assert seen[0]["me"]["peer"] == before.strip(), "the original keeps its identity"
    assert [each["warnings"] for each in seen] == [[], [], []], "no advice to remove a clone that took a new identity"


async def test_all_nodes_report_two_machines_with_the_same_identity(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(3)
    machines = await copied(lab, network)
    machines[1].path("/var/lib/kairos/machine").unlink()  # so the clone is not detected at startup
    shutil.rmtree(machines[2].path("/var/lib/kairos/ledger"))
    machines[2].path("/var/lib/kairos/identity").unlink()
    agents = await launch(machines, network, role="none")
    await until(
        agents, lambda seen: all("have the same identity" in str(each["warnings"]) for each in seen), STEP, "a word"
    )
    answer = await machines[2].run("kairos", "doctor", check=False)
    assert "WRONG  identity: node-" in answer.stdout
    assert "on the copy: kairos uninstall --purge && kairos install" in answer.stdout


async def test_the_plan_doctor_and_status_commands_report_conflicting_networks(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    await ip(machine, "address flush dev eth0 scope global\naddress add 10.42.1.7/24 dev eth0\nroute flush default")
    agent = Agent(machine)
    agent.configure(Network.new(1).cloud_config(vpn={"create": False}) + "kubevip: {eip: 192.168.99.5}\n")
    words = (
        "the LAN 10.42.1.0/24 of eth0 is inside 10.42.0.0/16, which k3s uses for pods",
        "the elastic IP 192.168.99.5 is outside this machine's subnets (10.42.1.0/24 of eth0)",
    )
    plan = await machine.run("kairos", "plan", CONFIG)
    before = await machine.run("kairos", "doctor", "--config", CONFIG, check=False)
    await agent.start()
    await until([agent], lambda seen: bool(seen[0]["me"]["address"]), STEP, "it runs")
    status = await machine.run("kairos", "status")
    for said in (plan.stderr, before.stdout, status.stdout):
        assert [word for word in words if word not in said] == []


async def test_a_machine_with_an_underscore_in_its_hostname_becomes_a_kubernetes_node(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    await machine.run("python3", "-c", "import socket; socket.sethostname('rpi_node1')")  # hostname(1) refuses it
    agents = await launch([machine], Network.new(1))
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it serves")
    nodes = await machine.run("k3s", "kubectl", "get", "nodes")
    assert "rpi-node1" in nodes.stdout


@pytest.mark.smoke("service_route")
async def test_the_agent_makes_services_reachable_while_there_is_no_default_route(lab: Lab) -> None:
    """Emulates kube-proxy, which rewrites a Service address only after the kernel has found a route to it."""
    install_engine(lab)
    machine, other = await asyncio.gather(lab.add("node-1"), lab.add("node-2"))
    await ip(machine, "route flush default")
    for line in (
        "add table ip proxy",
        "add chain ip proxy out { type nat hook output priority -100; }",
        f"add rule ip proxy out ip daddr 10.43.0.1 dnat to {other.ipv4}",
    ):
        await machine.run("nft", line)
    agent = Agent(machine)
    agent.configure(Network.new(1).cloud_config())
    assert (await machine.run("ping", "-c1", "-w3", "10.43.0.1", check=False)).code != 0
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it serves")
    await eventually(lambda: machine.run("ping", "-c1", "-w3", "10.43.0.1"), STEP)
    assert "route" not in (await machine.run("kairos", "status")).stdout
    lan = await machine.call(lambda: read_lan("kairos0"))  # the VPN does not route pods whose range overlaps a LAN
    assert [each for each in lan.networks if str(each).startswith(("10.42.", "10.43."))] == []

    # The new address wakes the agent at once, as one from DHCP would.
    await ip(machine, f"route add default via {other.ipv4}\naddress add 192.0.2.7/24 dev eth0")
    await eventually(lambda: machine.run("sh", "-c", "! ip route | grep 'proto 77'"), STEP)


@pytest.mark.thorough
async def test_a_machine_with_only_ipv6_routes_to_services_through_the_vpn(lab: Lab) -> None:
    install_engine(lab)
    machine = await lab.add("node-1")
    await machine.run("ip", "-4", "address", "flush", "dev", "eth0")
    agents = await launch([machine], Network.new(1))
    await until(agents, lambda seen: seen[0]["me"]["engine"] == "ready", STEP, "it serves")
    assert "dev kairos0" in (await eventually(lambda: machine.run("ip", "route", "get", "10.43.0.1"), STEP)).stdout
