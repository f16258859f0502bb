"""`p2p.vpn.firewall` with real nftables: access to the Kubernetes ports, and the table's lifetime."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time

import pytest

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.model import Inbound
from kairos_sdk.firewall.rules import TABLE, PortFilter
from kairos_sdk.host.nftables import find_nft
from kairos_testing.agents import Agent, Network, Status, install_engine, launch, until
from kairos_testing.k3s.flannel import POD
from kairos_testing.lab import Lab, Machine

pytestmark = pytest.mark.system

FORMED = 60.0
ON = {"firewall": True}

CONNECT = """
import socket, sys
host, port, source, source_port = sys.argv[1:]
try:
    socket.create_connection((host, int(port)), 1, (source, int(source_port))).close()
except TimeoutError, ConnectionRefusedError:
    sys.exit(3)
"""
LISTEN = """
import signal, socket
servers = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in (22, 2380, 6443)]
signal.pause()
"""


async def connects(machine: Machine, host: str, port: int = 6443, source: tuple[str, int] = ("", 0)) -> bool:
    """Return whether a TCP connection is accepted. Any outcome but that, silence or a refusal fails the test."""
    done = await machine.run(sys.executable, "-ISc", CONNECT, host, str(port), *map(str, source), check=False)
    assert done.code in (0, 3), done.stderr
    return done.code == 0


async def shell(machine: Machine, *commands: str) -> None:
    await machine.run("sh", "-ec", "\n".join(commands))


async def has_table(machine: Machine) -> bool:
    return TABLE in (await machine.run("nft", "list", "tables")).stdout


async def until_table(machine: Machine, *, is_loaded: bool) -> None:
    deadline = time.monotonic() + FORMED
    while await has_table(machine) != is_loaded:
        assert time.monotonic() < deadline, f"the table is {'missing' if is_loaded else 'still there'}"
        await asyncio.sleep(0.1)


async def doctor(agent: Agent) -> dict[str, dict[str, str]]:
    findings = json.loads((await agent.machine.run("kairos", "doctor", "--json", check=False)).stdout)
    return {finding["check"]: finding for finding in findings}


def all_ready(seen: list[Status]) -> bool:
    return all(status["me"]["engine"] == "ready" for status in seen)


async def test_the_firewall_allows_only_vpn_pod_reply_and_elastic_ip_traffic(lab: Lab) -> None:
    node, neighbor = await asyncio.gather(lab.add("node"), lab.add("neighbor"))
    await shell(neighbor, "ip address add fd77::2/64 dev eth0 nodad", "ip address add 10.42.200.1/32 dev eth0")
    await shell(neighbor, *(f"ip route add {each} via {node.ipv4}" for each in ("10.1.0.0/24", "10.43.0.0/16")))
    await shell(neighbor, f"ip route add 198.51.100.7 via {node.ipv4}")
    await shell(node, "ip address add fd77::1/64 dev eth0 nodad", "ip address add 198.51.100.7/32 dev eth0")
    await shell(node, f"ip route add 10.42.200.1 via {neighbor.ipv4}", "echo 1 >/proc/sys/net/ipv4/ip_forward")
    for name, network in (("kairos0", "10.1.0"), ("cni0", "10.99.0"), ("other-cni", "10.42.0")):
        await shell(
            node,
            f"ip netns add {name}; ip link add {name} up type veth peer name eth0 netns {name}",
            f"ip address add {network}.1/24 dev {name}; ip -n {name} address add {network}.2/24 dev eth0",
            f"ip -n {name} link set eth0 up; ip -n {name} route add default via {network}.1",
        )
    peer, pod, other_pod = map(node.inside, ("kairos0", "cni0", "other-cni"))
    await node.run(  # as kube-proxy does for the Service `kubernetes`
        "nft",
        "table ip proxy { chain in { type nat hook prerouting priority -100; ip daddr 10.43.0.1 dnat to 10.1.0.2; };"
        ' chain out { type nat hook postrouting priority 100; oifname "kairos0" masquerade; }; }',
    )
    for machine in (node, neighbor, peer):
        await machine.start(sys.executable, "-ISc", LISTEN, log="listen")
        await machine.run("sh", "-c", "until ss -tln | grep -q :6443; do sleep 0.05; done")
    outside = [
        (neighbor, node.ipv4),
        (neighbor, node.ipv4, 2380),
        (neighbor, "fd77::1"),
        (neighbor, "10.1.0.1"),  # the VPN address, by the LAN
        (neighbor, "10.43.0.1"),  # a master, through this node's kube-proxy
        (neighbor, "198.51.100.7", 2380),  # only the API is open at the elastic IP
        (neighbor, node.ipv4, 6443, ("10.42.200.1", 0)),  # with a pod's address
    ]
    allowed = [
        *((machine, "10.1.0.1") for machine in (node, peer, pod, other_pod)),
        *((machine, "10.43.0.1") for machine in (pod, other_pod)),
        (node, "::1"),
        (neighbor, "198.51.100.7"),
        (neighbor, node.ipv4, 22),
        (node, neighbor.ipv4, 22, ("", 2379)),  # the reply goes to a closed port
    ]
    assert all(await asyncio.gather(*(connects(*each) for each in outside)))
    inbound = Inbound(("6443/tcp", "2379-2380/tcp", "8472/udp"), ("10.42.0.0/16", "10.43.0.0/16", "fd42::/56"))
    ports = PortFilter(interface="kairos0", inbound=inbound, endpoints=("198.51.100.7", "fd77::7"))
    lan = [LanAddress("eth0", node.ipv4), LanAddress("other-cni", "10.42.0.1")]
    for _ in range(2):  # the second replaces the first
        await node.run("nft", ports.script(lan, None))
    assert await asyncio.gather(*(connects(*each) for each in outside)) == [False] * len(outside)
    assert await asyncio.gather(*(connects(*each) for each in allowed)) == [True] * len(allowed)


@pytest.mark.smoke("firewall")
async def test_the_firewall_keeps_ports_closed_from_startup_until_it_is_disabled_or_removed(lab: Lab) -> None:
    install_engine(lab, flannel=True)
    *machines, neighbor = await asyncio.gather(*map(lab.add, ("node-1", "node-2", "neighbor")))
    network = Network.new(2)
    agents = await launch(machines, network, plugins={"jobs": []})  # the firewall is essential
    seen = await until(agents, all_ready, FORMED, "a cluster")
    master, worker = agents if seen[0]["me"]["role"] == "master" else agents[::-1]
    address = seen[agents.index(master)]["me"]["address"]
    assert not await connects(neighbor, master.machine.ipv4)
    assert await connects(worker.machine, address)
    assert await connects(master.machine.inside(POD), address)
    findings = await doctor(master)
    assert "private: [6443]" in findings["refused connections"]["remedy"]
    assert [findings[check]["verdict"] for check in ("VPN firewall", "firewall")] == ["ok", "ok"]

    await master.stop(signal.SIGTERM)
    assert not await connects(neighbor, master.machine.ipv4)
    master.configure(network.cloud_config(vpn={"firewall": False}, apps={"private": False}))
    await master.start()
    await until_table(master.machine, is_loaded=False)
    assert await connects(neighbor, master.machine.ipv4)

    assert await has_table(worker.machine)
    await worker.machine.run("kairos", "leave", timeout=FORMED)
    await until_table(worker.machine, is_loaded=False)


async def test_without_nft_the_cluster_forms_with_a_firewall_warning(lab: Lab) -> None:
    install_engine(lab)
    machine, nft = await lab.add("node-1"), find_nft()
    await shell(machine, "touch /run/nothing", f"mount --bind /run/nothing {nft}")  # no longer executable
    agents = await launch([machine], Network.new(1), vpn=ON)
    (status,) = await until(agents, lambda seen: all_ready(seen) and bool(seen[0]["warnings"]), FORMED, "a warning")
    assert "cannot close Kubernetes' ports: the nft command is missing" in status["warnings"][0]
    finding = (await doctor(agents[0]))["VPN firewall"]
    assert (finding["verdict"], "install the package nftables" in finding["remedy"]) == ("wrong", True)
    await shell(machine, f"umount {nft}")
    await until_table(machine, is_loaded=True)

    await agents[0].stop(signal.SIGTERM)
    await machine.run("kairos", "uninstall")
    assert await has_table(machine)
    assert TABLE in (await machine.run("kairos", "uninstall", "--purge", "--yes", timeout=FORMED)).stdout
    assert not await has_table(machine)
