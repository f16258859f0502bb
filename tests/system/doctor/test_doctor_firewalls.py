"""`kairos doctor` agrees with real packets about each kind of firewall, and its commands let them through."""

from __future__ import annotations

import sys

import pytest

from kairos_testing.agents import Network
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.hosting import Hosting
from tests.system.doctor.test_doctor_advice import configured, findings
from tests.system.host_firewalls import FIREWALLD, UFW, install_firewalls

pytestmark = pytest.mark.system

NFT = """nft 'add table inet guard; add set inet guard banned { type ipv4_addr; elements = { 192.0.2.9 } }
add chain inet guard input { type filter hook input priority 0; policy drop; }
add chain inet guard forward { type filter hook forward priority 0; policy drop; }
add rule inet guard input ip saddr @banned drop
add rule inet guard input ct state vmap { established : accept, invalid : drop }'"""
# Source: moby/moby, libnetwork/drivers/bridge.
DOCKER = """
iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN
iptables -A FORWARD -j DOCKER-USER
iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -A FORWARD -i docker0 ! -o docker0 -j ACCEPT
"""
IPTABLES = f"""{DOCKER}
iptables -A INPUT -m state --state ESTABLISHED -m comment --comment "-j DROP the rest" -j ACCEPT
iptables -A INPUT -p tcp --syn --dport 22 -j ACCEPT; iptables -A INPUT -j LOG; iptables -A INPUT -j REJECT
"""
FIREWALLS = {
    # name: (variant of iptables, script, words in the findings)
    "nftables": ("nft", NFT, "of nftables"),
    "iptables-nft": ("nft", IPTABLES, "of iptables"),
    "iptables-legacy": ("legacy", IPTABLES, "of iptables"),
    "two-variants": ("nft", IPTABLES.replace("iptables", "iptables-legacy") + NFT, "of iptables-legacy"),
    "ufw": ("nft", f"{UFW}ufw limit 22/tcp; ufw deny 7373", "ufw"),
    "ufw-legacy-docker": ("legacy", UFW + DOCKER, "ufw"),
    "firewalld": ("nft", FIREWALLD, "firewalld"),
}

BEHIND = """
ip netns add {name}; ip link add {link} up type veth peer name eth0 netns {name}
ip address add {subnet}.1/24 dev {link}; ip -n {name} address add {subnet}.2/24 dev eth0
ip -n {name} link set eth0 up; ip -n {name} route add default via {subnet}.1
"""
SERVER = """
import select, socket
tcp, udp = socket.create_server(("", 7373)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 5353))
udp.setsockopt(0, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("224.0.0.251") + bytes(4))
open("/run/listening", "w")
while True:
    open("/run/mdns-" + udp.recv(9).decode(), "w")
"""
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 7373), float(sys.argv[2]))"
MDNS = """
import socket, sys
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.sendto(b"unicast", (sys.argv[1], 5353))
udp.sendto(b"multicast", ("224.0.0.251", 5353))
"""


async def serve(machine: Machine) -> None:
    await machine.start(sys.executable, "-S", "-c", SERVER)
    await machine.run("sh", "-c", "until rm /run/listening; do sleep 0.1; done")


async def connects(client: Machine, address: str, seconds: str = "10") -> bool:
    return not (await client.run(sys.executable, "-S", "-c", CONNECT, address, seconds, check=False)).code


async def by_check(machine: Machine) -> dict[str, dict[str, str]]:
    return {each["check"]: each for each in await findings(machine)}


@pytest.mark.thorough
@pytest.mark.parametrize("name", FIREWALLS)
@pytest.mark.remedy("nft insert", "firewall-cmd")
async def test_firewall_advice_opens_ports_and_allows_forwarding_on_a_subnet_router(lab: Lab, name: str) -> None:
    variant, script, who = FIREWALLS[name]
    gate = await configured(lab, Network.new(1).cloud_config(vpn={"routes": ["192.168.5.0/24"]}))
    neighbor = await lab.add("neighbor")
    for place, link, subnet in (("member", "kairos0", "10.1.0"), ("office", "eth1", "192.168.5")):
        await gate.run("sh", "-ec", BEHIND.format(name=place, link=link, subnet=subnet))
    await serve(gate)
    await serve(gate.inside("office"))
    await install_firewalls(gate, variant)
    await gate.run("sh", "-ec", f"echo 1 >/proc/sys/net/ipv4/ip_forward\n{script}", timeout=100)
    assert not await connects(neighbor, gate.ipv4, "0.5")
    assert not await connects(gate.inside("member"), "192.168.5.2", "0.5")
    found = await by_check(gate)
    for check in ("firewall", "forwarding"):
        assert (found[check]["verdict"], who in found[check]["message"]) == ("wrong", True), found[check]
        await gate.run("sh", "-ec", found[check]["remedy"], timeout=100)
    assert await connects(neighbor, gate.ipv4)
    assert await connects(gate.inside("member"), "192.168.5.2")
    await neighbor.run(sys.executable, "-S", "-c", MDNS, gate.ipv4)
    await gate.run("sh", "-c", "until [ -e /run/mdns-multicast ]; do sleep 0.1; done")
    assert not gate.path("/run/mdns-unicast").exists()
    found = await by_check(gate)
    assert [found[check]["verdict"] for check in ("firewall", "forwarding")] == ["ok", "ok"], found


async def test_firewall_advice_allows_pod_traffic_that_docker_rules_block(lab: Lab) -> None:
    node = await configured(lab, Network.new(1).cloud_config())
    await install_firewalls(node)
    await node.run("sh", "-ec", f"echo 1 >/proc/sys/net/ipv4/ip_forward\n{DOCKER}")
    assert "forwarding" not in await by_check(node), "nothing is forwarded before there are pods"
    for place, link, subnet in (("pod", "cni0", "10.42.0"), ("remote", "kairos0", "10.1.0")):
        await node.run("sh", "-ec", BEHIND.format(name=place, link=link, subnet=subnet))
    await node.run("ip", "route", "add", "10.42.1.0/24", "via", "10.1.0.2")
    await serve(node.inside("pod"))
    assert not await connects(node.inside("remote"), "10.42.0.2", "0.5")
    found = (await by_check(node))["forwarding"]
    assert "Docker" in found["message"]
    await node.run("sh", "-ec", found["remedy"])
    assert await connects(node.inside("remote"), "10.42.0.2")
    assert (await by_check(node))["forwarding"]["verdict"] == "ok"


async def test_doctor_does_not_report_ok_for_a_firewall_rule_it_cannot_evaluate(lab: Lab) -> None:
    node = await configured(lab, Network.new(1).cloud_config())
    await install_firewalls(node, "legacy")
    await node.run("sh", "-ec", "iptables -A INPUT -p udp -m statistic --mode random --probability 0.5 -j DROP")
    found = (await by_check(node))["firewall"]
    assert (found["verdict"], "7373/udp" in found["message"]) == ("note", True)
    await node.run("umount", "--lazy", "/usr")
    assert (await by_check(node))["firewall"]["verdict"] == "note", "legacy rules exist, and no program lists them"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("setup", "opening", "closing"),
    [
        (
            UFW,
            "ufw allow proto udp to any port 7373,7376,5353",
            "ufw allow proto udp to any port 7373,7376; ufw delete allow proto udp to any port 5353,7373,7376",
        ),
        (
            FIREWALLD,
            "firewall-cmd --permanent --zone=work --add-port=5353/udp; firewall-cmd --reload",
            "firewall-cmd --permanent --zone=work --remove-port=5353/udp; firewall-cmd --reload",
        ),
    ],
    ids=["ufw", "firewalld"],
)
async def test_doctor_notes_the_mdns_rule_of_an_older_version_until_it_is_removed(
    lab: Lab, setup: str, opening: str, closing: str
) -> None:
    server = await configured(lab, Network.new(1).cloud_config(vpn={"port": 7376}))
    await (await Hosting.start(lab)).move(server)
    await install_firewalls(server)
    await server.run("sh", "-ec", f"{setup}\n{opening}", timeout=200)
    await server.run("sh", "-ec", (await by_check(server))["firewall"]["remedy"], timeout=200)
    assert (await by_check(server))["firewall"]["code"] == "mdns-port-public"

    await server.run("sh", "-ec", closing, timeout=200)
    assert (await by_check(server))["firewall"]["verdict"] == "ok"
