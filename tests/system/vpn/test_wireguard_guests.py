"""A WireGuard guest added by `kairos vpn peer add` reaches every node with the generated config file."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from kairos_testing.agents import Agent, Network, Status, agree, install_engine, launch, until
from kairos_testing.lab import Lab, LabError, Machine

pytestmark = pytest.mark.system

FORMED = 60.0
FILE = "/etc/kairos/phone.conf"


def is_formed(seen: list[Status]) -> bool:
    return agree(seen) and all(len(status["machines"]) == 3 and status["me"]["engine"] == "ready" for status in seen)


async def eventually(holds: Callable[[], Awaitable[bool]], seconds: float, what: str) -> None:
    end = time.monotonic() + seconds
    while not await holds():
        if time.monotonic() > end:
            raise LabError(f"{what}: not within {seconds} s")
        await asyncio.sleep(0.2)


async def pings(machine: Machine, address: str) -> bool:
    return (await machine.run("ping", "-n", "-c1", "-W1", address, check=False)).code == 0


async def members(agent: Agent) -> dict[str, dict[str, Any]]:
    listed = json.loads((await agent.machine.run("kairos", "vpn", "peers", "--json")).stdout)
    return {each["name"]: each for each in listed}


async def join(phone: Machine, text: str) -> str:
    """Bring up what wg-quick would, with wireguard-go; return the peer's address."""
    said = dict(line.split(" = ", 1) for line in text.splitlines() if " = " in line)
    kept = [line for line in text.splitlines() if line.split(" = ")[0] not in ("Address", "DNS", "MTU")]
    phone.path("/etc/wg.conf").write_text("\n".join(kept) + "\n")
    name = f"wg{phone.machine_id[:8]}"
    await phone.start("wireguard-go", "-f", name, env={"WG_PROCESS_FOREGROUND": "1"})

    async def is_there() -> bool:
        return (await phone.run("wg", "show", name, check=False)).code == 0

    await eventually(is_there, 10, "wireguard-go is up")
    await phone.run("wg", "setconf", name, "/etc/wg.conf")
    await phone.run("ip", "link", "set", name, "up", "mtu", said["MTU"])
    for address in said["Address"].split(", "):
        await phone.run("ip", "address", "add", address, "dev", name)
    if "DNS" in said:
        phone.path("/etc/resolv.conf").write_text("".join(f"nameserver {each}\n" for each in said["DNS"].split(", ")))
    return said["Address"].partition("/")[0]


@pytest.mark.smoke("guests")
async def test_a_wireguard_guest_reaches_every_node_until_it_is_removed(lab: Lab) -> None:
    install_engine(lab)
    machines = list(await asyncio.gather(*(lab.add(f"node-{number + 1}") for number in range(3))))
    phone = await lab.add("phone")
    agents = await launch(machines, Network.new(3))
    seen = await until(agents, is_formed, FORMED, "a cluster")
    addresses = [status["me"]["address"] for status in seen]

    added = ("kairos", "vpn", "peer", "add", "phone", "--generate-key", "--keepalive", "5", "--output", FILE)
    assert (await machines[1].run(*added)).stdout == ""
    file = machines[1].path(FILE)
    assert file.stat().st_mode & 0o777 == 0o600
    text = file.read_text()
    assert text.count("[Peer]") == 3
    assert (await machines[1].run(*added, check=False)).code == 1  # the file exists

    own = await join(phone, text)
    for address, machine in zip(addresses, machines, strict=True):
        await eventually(lambda address=address: pings(phone, address), 15, f"the phone pings {address}")
        await eventually(lambda machine=machine: pings(machine, own), 5, f"{machine.name} pings the phone")

    for line in text.splitlines():
        if line.startswith("AllowedIPs"):
            ipv6 = line.split(", ")[1].partition("/")[0]
            await eventually(lambda ipv6=ipv6: pings(phone, ipv6), 5, f"the phone pings {ipv6}")

    async def is_up() -> bool:
        # Statistics are up to five seconds old: they may have the handshake, and not yet the pings.
        shown = [(await members(agent)).get("phone", {}) for agent in agents]
        return all(each.get("state") == "up" and each["received"] > 0 for each in shown)

    await eventually(is_up, 10, "every node shows the phone")
    shown = (await members(agents[0]))["phone"]
    assert (shown["kind"], shown["admitted_by"]) == ("guest", seen[1]["me"]["peer"])
    assert shown["endpoint"].startswith(f"{phone.ipv4}:")
    state = json.loads((await machines[0].run("kairos", "vpn", "status", "--json")).stdout)
    assert (state["interface"], state["address"], state["peers"]) == ("kairos0", addresses[0], 3)
    assert "phone (guest)" in (await machines[0].run("kairos", "vpn", "peers")).stdout
    status = await agents[0].status()
    assert status is not None
    assert status["networks"]["vpn"]["sessions"] == 3

    elsewhere = await machines[0].run("kairos", "vpn", "peer", "remove", "phone", check=False)
    assert elsewhere.code == 1
    assert "was added on node" in elsewhere.stderr
    await machines[1].run("kairos", "vpn", "peer", "remove", "phone")
    for address in addresses:
        await eventually(lambda address=address: _silent(phone, address), 10, f"{address} is silent")

    async def is_forgotten() -> bool:
        return "phone" not in await members(agents[2])

    await eventually(is_forgotten, 10, "the phone is listed no more")


async def _silent(phone: Machine, address: str) -> bool:
    return not await pings(phone, address)


@pytest.mark.thorough
@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
async def test_a_guest_survives_a_restart_of_the_node_that_added_it(lab: Lab, end: signal.Signals) -> None:
    install_engine(lab)
    machine, phone = await lab.add("node-1"), await lab.add("phone")
    (agent,) = await launch([machine], Network.new(1))
    (before,) = await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", FORMED, "a node")
    added = await machine.run("kairos", "vpn", "peer", "add", "phone", "--generate-key")
    own = await join(phone, added.stdout)
    await eventually(lambda: pings(phone, before["me"]["address"]), 10, "the phone pings")
    await agent.stop(end)
    await agent.start()
    (after,) = await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", FORMED, "the node again")
    assert after["me"]["address"] == before["me"]["address"] != own
    await eventually(lambda: pings(phone, before["me"]["address"]), 30, "the phone pings again")
    again = (await machine.run("kairos", "vpn", "peer", "show", "phone")).stdout
    assert f"Address = {own}/" in again
    assert "PUT-THE-PRIVATE-KEY-HERE" in again


SERVE = """
import socket, sys, time
ports = map(int, sys.argv[1:])
listeners = [socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in ports]
time.sleep(600)
"""
CONNECT = """
import socket, sys
from concurrent.futures import ThreadPoolExecutor
def connect(target):
    host, _, port = target.rpartition(":")
    try:
        socket.create_connection((host, int(port)), 2).close()
    except OSError:
        return ""
    return target
print(*ThreadPoolExecutor(32).map(connect, sys.argv[1:]))
"""
BEHIND = """
ip link add behind type veth peer name eth0 netns $1
for network in 172.20.0 198.51.100; do
    ip address add $network.1/24 dev behind
    nsenter -n -t $1 ip address add $network.2/24 dev eth0
done
ip link set behind up
nsenter -n -t $1 sh -c 'ip link set eth0 up; ip address add 203.0.113.9/32 dev eth0'
nsenter -n -t $1 ip route add default via 172.20.0.1
ip route add 203.0.113.9 via 172.20.0.2
nft 'add table ip service; add chain ip service in { type nat hook prerouting priority dstnat; }
     add rule ip service in tcp dport 30080 dnat to 172.20.0.2:8000'
"""
"""Connects a namespace that acts as a pod behind a NodePort, as a LAN with public addresses, and as the Internet."""


async def test_a_restricted_guest_reaches_only_its_allowed_destinations(lab: Lab) -> None:
    node, phone = await lab.add("node-1"), await lab.add("phone")
    await node.run("mount", "--bind", "/dev/null", "/etc/protocols")  # as on a minimal system
    (agent,) = await launch([node], Network.new(1), role="none", vpn={"exit_node": True})
    await until([agent], lambda seen: bool(seen[0]["networks"].get("vpn")), FORMED, "the VPN")
    await node.start(sys.executable, "-c", SERVE, "443", "6443", "22")
    script = f'echo $$ >/run/behind.pid; exec {sys.executable} -c "$0" 8000'
    await node.start("unshare", "-n", "sh", "-c", script, SERVE)
    await node.run("sh", "-ec", "until [ -s /run/behind.pid ]; do sleep 0.1; done; set $(cat /run/behind.pid)" + BEHIND)

    key = base64.b64encode(X25519PrivateKey.from_private_bytes(bytes([7]) * 32).public_key().public_bytes_raw())
    add = ("kairos", "vpn", "peer", "add", "phone", "--public-key", key.decode())
    text = (await node.run(*add)).stdout.replace("PUT-THE-PRIVATE-KEY-HERE", base64.b64encode(bytes([7]) * 32).decode())
    ipv4, ipv6 = re.findall(r"AllowedIPs = (.*)/32, (.*)/128", text)[0]
    own = await join(phone, text.replace("AllowedIPs = ", "AllowedIPs = 0.0.0.0/0, "))
    pod, lan, internet = "172.20.0.2:8000", "198.51.100.2:8000", "203.0.113.9:8000"
    for target in (pod, lan, internet):
        await phone.run("ip", "route", "add", target.partition(":")[0], "dev", f"wg{phone.machine_id[:8]}")
    https, api, ssh = ({f"{ipv4}:{port}", f"{ipv6}:{port}"} for port in (443, 6443, 22))
    default = https
    everything = {*default, f"{ipv4}:30080", *api, *ssh, pod, lan, internet}

    async def expect(wanted: set[str]) -> None:
        async def holds() -> bool:
            return set((await phone.run(sys.executable, "-c", CONNECT, *everything)).stdout.split()) == wanted

        await eventually(holds, 30, f"the phone reaches exactly {sorted(wanted)}")

    await expect(default)
    assert await pings(phone, ipv4)
    assert await pings(phone, ipv6)
    assert await pings(node, own), "replies pass"
    assert "phone may reach: nodes:53,80,443\n" in (await node.run("kairos", "vpn", "peers")).stdout

    await node.run(*add, "--allow", "all")
    await expect(everything)
    assert "kairos_guests" not in (await node.run("nft", "list", "tables")).stdout
    await node.run(*add, "--allow", "node-1:22/tcp", "--allow", "internet")
    await expect({*ssh, internet})
    await node.run(*add, "--allow", "172.20.0.0/24:8000", "--allow", "nodes:443/udp")
    await expect({pod})

    await agent.stop(signal.SIGKILL)
    await agent.start()
    await until([agent], lambda seen: bool(seen[0]["networks"].get("vpn")), FORMED, "the VPN again")
    await expect({pod})
    await node.run("nft", "delete table inet kairos_guests_kairos0")
    await expect({pod})

    # A directory in place of the script: the rules cannot be loaded.
    await node.run("sh", "-ec", "cd /var/lib/kairos; rm kairos_guests_kairos0; mkdir kairos_guests_kairos0")
    await node.run("nft", "delete table inet kairos_guests_kairos0")
    await expect(set())
    assert (await members(agent))["phone"]["blocked"]
    assert "with access rules are blocked" in (await node.run("kairos", "doctor", check=False)).stdout
    await node.run("rmdir", "/var/lib/kairos/kairos_guests_kairos0")
    await expect({pod})

    await agent.stop(signal.SIGTERM)
    assert "kairos_guests" not in (await node.run("nft", "list", "tables")).stdout
