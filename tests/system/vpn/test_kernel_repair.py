"""Other programs change each piece of the agents' kernel state in turn. The pieces are read from the kernel."""

from __future__ import annotations

import asyncio
import base64
import random
import re
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from kairos_testing.agents import Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.site import add_site

pytestmark = pytest.mark.system

REPAIRED = 10.0
STARTED = 90.0

MIRROR = """
import socket
server = socket.create_server(("", 8000))
while True:
    connection, (host, _) = server.accept()
    connection.sendall(host.encode())
    connection.close()
"""
VISIT = "import socket, sys; assert socket.create_connection((sys.argv[1], 8000), 1).recv(99).decode() == sys.argv[2]"
OFFICE = """
ip netns add office; ip link add lan0 up type veth peer name eth0 netns office
ip address add 192.168.50.1/24 dev lan0; ip address add fd50::1/64 dev lan0 nodad
ip -n office link set eth0 up
ip -n office address add 192.168.50.2/24 dev eth0; ip -n office address add fd50::2/64 dev eth0 nodad
ip -n office route add default via 192.168.50.1; ip -n office route add default via fd50::1
sysctl -qw net.ipv4.ip_forward=0
"""
READ = """
ip -o link | sed 's/^/link /'
ip -o address | sed 's/^/address /'
for v in 4 6; do ip -$v route show table all | sed "s/^/route -$v /"; ip -$v rule | sed "s/^/rule -$v /"; done
nft --stateless --handle list ruleset | sed 's/^/nft /'
cd /proc/sys; grep . net/ipv4/ip_forward net/ipv?/conf/*/forwarding | sed 's/^/sysctl /'
"""

Pieces = dict[str, list[str]]
"""The commands that remove or change a piece of kernel state, by a description of the piece."""


async def read_pieces(machine: Machine) -> Pieces:
    lines: dict[str, list[list[str]]] = {kind: [] for kind in ("link", "address", "route", "rule", "nft", "sysctl")}
    for line in (await machine.run("sh", "-c", READ, check=False)).stdout.splitlines():
        kind, *words = line.split()
        lines[kind].append(words)
    pieces = dict(nft_pieces(lines["nft"]))
    for _, label, flags, _, mtu, *_ in lines["link"]:
        name = re.split("[:@]", label)[0]
        changes = (f"ip link set {name} {each}" for each in ("down", "mtu 1300", "mtu 1000"))
        pieces[f"link {name} {mtu} {'UP' in re.split('[<,>]', flags)}"] = [*changes, f"ip link delete {name}"]
    for _, name, _, address, *_ in lines["address"]:
        if not address.startswith("fe80"):
            pieces[f"address {name} {address}"] = [f"ip address delete {address} dev {name}"]
    for version, *words in lines["route"]:
        route = re.sub(r" (metric|linkdown|pref) ?\w*", "", " ".join(words))
        if not re.match("broadcast|multicast|anycast|(local )?fe80", route):  # the VPN carries none of these
            pieces[f"route {version} {route}"] = [f"ip {version} route delete {route}"]
            if found := re.match(r"(\S+) dev \S+( table \d+)? proto 75", route):
                pieces[f"route {version} {route}"] += [
                    f"ip {version} route replace blackhole {found[1]}{found[2] or ''}"
                ]
    for version, priority, *words in lines["rule"]:
        pieces[f"rule {version} {priority} {' '.join(words)}"] = [f"ip {version} rule delete priority {priority[:-1]}"]
    for (setting,) in lines["sysctl"]:
        pieces[f"sysctl {setting}"] = [f"echo 0 >/proc/sys/{setting.partition(':')[0]}"]
    return pieces


def nft_pieces(lines: list[list[str]]) -> Iterator[tuple[str, list[str]]]:
    table = chain = ""
    for words in filter(None, lines):
        if words[0] == "table":
            table = " ".join(words[1:3])
            yield f"nft {table}", [f"nft delete table {table}", f"nft flush table {table}", "nft flush ruleset"]
        elif words[0] == "chain":
            chain = f"{table} {words[1]}"
            yield f"nft {chain}", [f"nft flush chain {chain}", f"nft insert rule {chain} drop"]
        elif words[0] == "set":  # the kernel changes its elements
            chain = ""
            yield f"nft {table} set {words[1]}", []
        elif chain and words != ["}"]:
            rule, _, handle = " ".join(words).partition(" # handle ")
            yield f"nft {chain} {rule}", [f"nft delete rule {chain} handle {handle}"] if handle else []


@dataclass
class Scene:
    """`gate` is a master, an exit node and a subnet router with a firewall and a guest. `shop` uses all of that."""

    gate: Agent
    shop: Agent
    traffic: str
    own: dict[Agent, Pieces]

    async def wait_until_repaired(self, agent: Agent, what: str, seconds: float = REPAIRED) -> None:
        # Forwarding changes sysctls of unrelated interfaces as a side effect, so only the traffic judges sysctls.
        wanted = {piece for piece in self.own.get(agent, ()) if not piece.startswith("sysctl")}
        deadline = time.monotonic() + seconds
        while True:
            is_late = time.monotonic() > deadline
            present = {piece for piece in await read_pieces(agent.machine) if piece in wanted or piece[:3] == "nft"}
            wrong = present ^ wanted if wanted else set()
            if not wrong and not (await self.shop.machine.run("sh", "-ec", self.traffic, check=False)).code:
                return
            assert agent.process is not None
            assert not is_late, f"{agent.name}, after {what}: {wrong or 'no traffic'}\n{agent.process.last_lines()}"
            await asyncio.sleep(0.2)


async def make_scene(lab: Lab) -> Scene:
    install_engine(lab)
    web, gate, shop = await lab.add("web"), await lab.add("gate"), await add_site(lab, "shop")
    await web.start(sys.executable, "-ISc", MIRROR)
    await gate.run("sh", "-ec", OFFICE)
    before = [await read_pieces(machine) for machine in (gate, shop)]
    network, routes = Network.new(1), ["192.168.50.0/24", "fd50::/64"]
    vpn = {"exit_node": True, "routes": routes, "forward": True, "firewall": True}
    agents = await launch([gate], network, role="master", vpn=vpn, apps={"private": False})
    agents += await launch([shop], network, role="none", vpn={"accept_routes": routes}, peers=[f"{gate.ipv4}:7373"])
    seen = await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), STARTED, "the VPN")
    await gate.run("kairos", "vpn", "peer", "add", "phone", "--public-key", base64.b64encode(bytes(range(32))).decode())
    pings = "".join(f"ping -c1 -W1 {each}\n" for each in (seen[0]["me"]["address"], "192.168.50.2", "fd50::2"))
    scene = Scene(*agents, pings, {})
    await scene.wait_until_repaired(scene.gate, "the start", STARTED)
    await shop.run("kairos", "vpn", "exit", "gate")
    scene.traffic += f"{sys.executable} -ISc '{VISIT}' {web.ipv4} {gate.ipv4}"
    await scene.wait_until_repaired(scene.gate, "choosing the exit node", STARTED)
    await gate.run("sh", "-c", "until [ $(nft list tables | wc -l) = 4 ]; do sleep 0.2; done")
    for agent, foreign in zip(agents, before, strict=True):
        scene.own[agent] = {
            key: value for key, value in (await read_pieces(agent.machine)).items() if key not in foreign
        }
    return scene


@pytest.mark.timeout(900)
@pytest.mark.parametrize("is_complete", [False, pytest.param(True, marks=pytest.mark.thorough)], ids=["sample", "all"])
async def test_traffic_returns_after_any_piece_of_kernel_state_is_removed_or_changed(
    lab: Lab, pytestconfig: pytest.Config, is_complete: bool
) -> None:
    scene, chance = await make_scene(lab), random.Random(pytestconfig.getoption("first_seed"))
    faults = [(a, piece, at) for a, own in scene.own.items() for piece in sorted(own) for at in range(len(own[piece]))]
    chance.shuffle(faults)
    by_kind = {(agent.name, piece.split()[0]): (agent, piece, at) for agent, piece, at in faults}
    assert {kind for _, kind in by_kind} == {"link", "address", "route", "rule", "nft", "sysctl"}
    for agent, piece, at in faults if is_complete else by_kind.values():
        command = (scene.own[agent] | await read_pieces(agent.machine))[piece][at]  # nftables handles change
        await agent.machine.run("sh", "-c", command)
        began = time.monotonic()
        await scene.wait_until_repaired(agent, command)
        print(f"{time.monotonic() - began:4.1f} s {agent.name}: {command}")

    for agent in scene.own:  # the next agent takes over the running data plane
        await agent.stop()
        await agent.machine.run("sh", "-c", "ip address flush dev kairos0; ip link set kairos0 down; nft flush ruleset")
        await agent.start()
        await scene.wait_until_repaired(agent, "a restart", STARTED)

    for agent, own in scene.own.items():
        await agent.stop()
        await agent.machine.run("kairos", "uninstall", "--purge", "--yes", "--force", timeout=STARTED)
        async with asyncio.timeout(REPAIRED):
            while any(piece in own and piece[:6] != "sysctl" for piece in await read_pieces(agent.machine)):
                pass
