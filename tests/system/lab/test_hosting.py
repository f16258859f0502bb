"""The lab's hosting provider has global addresses, and no packet leaves it."""

import json
from ipaddress import ip_address

import pytest

from kairos_testing.lab.hosting import Hosting

pytestmark = pytest.mark.system

ELSEWHERE = ("192.88.99.250", "3ffe:250::1", "203.0.113.1", "2001:db8::1")
"""Addresses that no machine of the lab has. They are only looked up in routing tables."""


async def ping(machine, *addresses):
    for address in addresses:
        await machine.run("ping", "-c1", "-w10", address)


async def shown(machine, *command):
    return json.loads((await machine.run("ip", "-json", "-details", *command)).stdout)


async def test_servers_and_homes_reach_each_other_at_global_addresses(lab):
    hosting = await Hosting.start(lab)
    server = await hosting.add_server("server")
    only_ipv6 = await hosting.add_server("only-ipv6", ipv4=False)
    home = await (await hosting.add_lan(ipv6=True)).add("home")
    office = await lab.add("office")
    public = await hosting.add_public_device(office)
    await hosting.add_private_device(server)

    for address in (server.ipv4, server.ipv6, only_ipv6.ipv6, home.ipv6, public.ipv4, public.ipv6):
        assert ip_address(address).is_global
    [device] = await shown(server, "-4", "address", "show", "eth0")
    assert [each["prefixlen"] for each in device["addr_info"]] == [32]
    assert await shown(only_ipv6, "-4", "route") == []
    await ping(home, server.ipv4, server.ipv6, only_ipv6.ipv6, public.ipv4, public.ipv6)
    await ping(server, await hosting.add_private_device(only_ipv6))

    await only_ipv6.power_off()
    await only_ipv6.power_on()
    assert await shown(only_ipv6, "-4", "route") == []
    await ping(home, only_ipv6.ipv6)


async def test_the_provider_has_no_route_out(lab):
    hosting = await Hosting.start(lab)
    server = await hosting.add_server("server")
    router = (await hosting.add_lan()).router

    # Each of the provider's cables ends at one of these machines, and they have no other.
    ports = [each for each in await shown(hosting.backbone, "link", "show", "up") if each["ifname"] != "lo"]
    ends = [each for machine in (server, router) for each in await shown(machine, "link", "show", "type", "veth")]
    assert [each["linkinfo"]["info_kind"] for each in ports] == ["veth", "veth"]
    assert [(each["link_index"], each["ifindex"]) for each in ends] == [
        (each["ifindex"], each["link_index"]) for each in ports
    ]
    for address in ELSEWHERE:
        assert (await hosting.backbone.run("ip", "route", "get", address, check=False)).code
    await hosting.backbone.run("ip", "route", "get", server.ipv4)
