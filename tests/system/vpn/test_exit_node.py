"""`kairos vpn exit` with real agents. A server on the lab's internet reports each client's source address."""

from __future__ import annotations

import asyncio
import signal
import sys
import time

import pytest

from kairos_testing.agents import Agent, Network, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.site import INSIDE, Router, add_site

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(400)]

MIRROR = """
import contextlib, socket
server = socket.create_server(("", 8000))
while True:
    connection, (host, _) = server.accept()
    with connection, contextlib.suppress(OSError):
        connection.settimeout(5)
        connection.sendall(host.encode().rjust(200_000))
"""
VISIT = """
import socket, sys
print(socket.create_connection((sys.argv[1], 8000), 3, (sys.argv[2], 0)).makefile().read().strip())
"""


async def prints(machine: Machine, text: str, *command: str) -> None:
    """Wait until a command prints a text."""
    deadline = time.monotonic() + 90
    while text not in (told := await machine.run(*command, check=False)).stdout + told.stderr:
        assert time.monotonic() < deadline, told
        await asyncio.sleep(0.5)


async def routing(machine: Machine) -> str:
    return (await machine.run("sh", "-c", "ip rule; ip -6 rule; ip route show table all proto 75")).stdout


async def attached(*agents: Agent) -> None:
    await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), 90, "the VPN")


@pytest.mark.parametrize("router", [Router.USUAL, Router.NO_UDP])
@pytest.mark.remedy("kairos vpn exit")
async def test_a_machine_behind_nat_routes_through_a_node_that_allows_exit_traffic(lab: Lab, router: Router) -> None:
    web, gate, shop = await lab.add("web"), await lab.add("gate"), await add_site(lab, "shop", router=router)
    await web.start(sys.executable, "-c", MIRROR)
    await shop.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
    await shop.run("sh", "-c", "ip address add 2001:db8:1::2/64 dev eth0 nodad; ip route add ::/0 via 2001:db8:1::1")
    relay = await web.start("kairos", "relay") if router is Router.NO_UDP else None
    way = {"relays": [f"{web.ipv4}:443"]} if relay else {"peers": [f"{gate.ipv4}:7373"]}
    network, before = Network.new(2), await routing(shop)
    (server,) = await launch([gate], network, role="none", vpn={"exit_node": True}, **way)
    (client,) = await launch([shop], network, role="none", vpn={"ipv6": relay is None}, **way)
    await attached(server, client)

    async def seen_as(address: str, source: str = "") -> None:
        await prints(shop, f"{address}\n", sys.executable, "-c", VISIT, web.ipv4, source)

    await seen_as(shop.ipv4)
    await prints(gate, "is not an exit node", "kairos", "vpn", "exit", "shop")
    await prints(gate, "is this machine", "kairos", "vpn", "exit", "gate")
    await prints(shop, r"no machine is named '\x1b'", "kairos", "vpn", "exit", "\x1b")
    await prints(shop, "available exit nodes: 'gate'", "kairos", "vpn", "exit")
    await prints(shop, "exit node is 'gate'", "kairos", "vpn", "exit", "gate")
    await seen_as(gate.ipv4)
    await seen_as(shop.ipv4, source=INSIDE)
    await prints(shop, "No route" if relay else "src fd", "ip", "route", "get", "2001:db8:2::1")
    chosen = await routing(shop)
    await shop.run("ip", "route", "add", "203.0.0.0/8", "dev", "eth0")
    await prints(shop, "does not use the exit node 'gate': the traffic leaves through eth0", "kairos", "doctor")
    await shop.run("ip", "route", "delete", "203.0.0.0/8")
    await prints(shop, "reaches the internet through the exit node 'gate'", "kairos", "doctor")

    if relay:  # the agent's new relay connection must not be routed into the tunnel
        await relay.kill()
        await web.start("kairos", "relay")
    else:
        await client.stop()
        await client.start()
        await attached(client)
    await seen_as(gate.ipv4)
    assert await routing(shop) == chosen

    await server.stop(signal.SIGTERM)
    assert "kairos" not in (await gate.run("nft", "list", "tables")).stdout
    await prints(shop, "has no internet access", "kairos", "doctor")
    await seen_as("timed out")
    await (client.stop(signal.SIGTERM) if relay else shop.run("kairos", "vpn", "exit", "off"))
    await seen_as(shop.ipv4)
    assert await routing(shop) == before


@pytest.mark.parametrize("has_ipv6_in_the_vpn", [False, True])
async def test_an_exit_node_works_with_ipv6_disabled_by_sysctl(lab: Lab, has_ipv6_in_the_vpn: bool) -> None:
    web, gate, shop = await lab.add("web"), await lab.add("gate"), await add_site(lab, "shop")
    await web.start(sys.executable, "-c", MIRROR)
    await gate.run("sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1")
    network, vpn = Network.new(2), {"ipv6": has_ipv6_in_the_vpn}
    (server,) = await launch([gate], network, role="none", vpn=vpn | {"exit_node": True})
    (client,) = await launch([shop], network, role="none", vpn=vpn, peers=[f"{gate.ipv4}:7373"])
    await attached(server, client)
    await prints(shop, "exit node is 'gate'", "kairos", "vpn", "exit", "gate")
    await prints(shop, f"{gate.ipv4}\n", sys.executable, "-c", VISIT, web.ipv4, "")
    assert "WRONG" not in (await gate.run("kairos", "doctor", check=False)).stdout
    assert (await gate.run("ip", "-6", "address")).stdout == "", "IPv6 stays disabled"
