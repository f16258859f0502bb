"""The firewall closes the tunnel ports of the user's pod network, but never cuts a tunnel that runs over the LAN."""

import asyncio
import re

import pytest

from kairos_core.host.vxlan import VxlanDevice, vxlan_devices
from kairos_sdk.firewall.rules import TABLE
from kairos_testing.agents import Network, install_engine, launch, until
from tests.system.security.test_firewall import FORMED, ON, doctor, shell

pytestmark = pytest.mark.system

EXTERNAL = "ip link add external up type vxlan external dstport 8472"
"""A device for which a program chooses the other end of each packet."""


async def start(lab, machine):
    install_engine(lab)
    [agent] = await launch([machine], Network.new(1), sections={"k3s": {"args": ["--flannel-backend=none"]}}, vpn=ON)
    return agent


async def until_closed(machine, *ports):
    async with asyncio.timeout(FORMED):
        while True:
            rules = await machine.run("nft", f"list table {TABLE}", check=False)
            admitted = re.findall(r'iifname "eth0" .* proto-dst \D*(\d+)\D* accept', rules.stdout)
            closed = re.findall(r"udp dport (\d+) jump restrict", rules.stdout)
            if tuple(int(port) for port in closed if port not in admitted) == ports:
                return
            await asyncio.sleep(0.5)


async def test_the_underlay_of_a_tunnel_is_found_by_its_device_or_either_address(lab):
    node, other = await lab.add("node"), await lab.add("other")
    for number, way in enumerate(("dev eth0", f"local {node.ipv4}", f"remote {other.ipv4}"), 1):
        await shell(node, f"ip link add tunnel{number} type vxlan id {number} {way} dstport 4789")
    await shell(node, EXTERNAL)
    assert await node.call(vxlan_devices) == [*[VxlanDevice(4789, "eth0")] * 3, VxlanDevice(8472, "")]


async def test_a_port_is_open_only_while_its_tunnel_uses_the_lan(lab):
    node, other = await lab.add("node"), await lab.add("other")
    agent = await start(lab, node)
    await until_closed(node, 4789, 6081, 8472)
    await shell(node, EXTERNAL)
    for number, (machine, remote) in enumerate(((node, other), (other, node)), 1):
        await shell(
            machine,
            f"ip link add pods up type vxlan id 1 dev eth0 remote {remote.ipv4} dstport 4789",
            f"ip address add 10.42.0.{number}/24 dev pods",
        )
    await until_closed(node, 6081, 8472)
    await shell(other, "ping -c1 -w10 10.42.0.1")
    findings = await doctor(agent)
    assert findings["open tunnel"]["code"] == "tunnel-outside-vpn"

    await until([agent], lambda seen: "attached" in seen[0]["milestones"], FORMED, "the VPN interface")
    await shell(node, "ip link delete pods", "ip link add pods up type vxlan id 1 dev kairos0 dstport 4789")
    await until_closed(node, 4789, 6081, 8472)


async def test_a_port_in_use_stays_open_after_an_upgrade_until_the_user_closes_it(lab):
    node = await lab.add("node")
    await shell(node, EXTERNAL, "touch /var/lib/kairos/firewall")  # as Kairos 0.5.0 leaves it
    agent = await start(lab, node)
    await until_closed(node, 4789, 6081)

    await agent.stop()
    await shell(node, "ip link delete external", f"nft delete table {TABLE}")  # as after a reboot
    await agent.start()
    await until_closed(node, 4789, 6081)

    await shell(node, *(await doctor(agent))["open tunnel"]["commands"])
    await until_closed(node, 4789, 6081, 8472)
