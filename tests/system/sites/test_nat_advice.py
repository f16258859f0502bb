"""Sites that cannot connect by themselves do so after the user has followed the advice of `kairos doctor`."""

import asyncio
import re
import signal

import pytest

from kairos_testing.lab.site import Router
from kairos_testing.sites import TIMEOUT, default_token, minimal_config, start_agents, until_pings

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

NO_CLUSTER = {"minimum_nodes": 9}
FORWARD = (
    r"does not answer.*?the router (\S+) has a public address, forward its UDP ports (\d+) and (\d+) to ([\d.]+\d)"
)

PROXY = """
import asyncio

async def copy(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
    writer.close()

async def serve(reader, writer):
    target = (await reader.readuntil(b"\\r\\n\\r\\n")).split()[1].decode()
    far_reader, far_writer = await asyncio.open_connection(*target.split(":"))
    writer.write(b"HTTP/1.1 200 OK\\r\\n\\r\\n")
    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

async def main():
    await (await asyncio.start_server(serve, "192.168.1.1", 3128)).serve_forever()

asyncio.run(main())
"""


async def until_doctor_says(agent, pattern):
    async with asyncio.timeout(TIMEOUT):
        while True:
            printed = (await agent.machine.run("kairos", "doctor", check=False)).stdout
            if found := re.search(pattern, " ".join(printed.split())):
                return found
            await asyncio.sleep(3)


@pytest.mark.parametrize(
    "kind",
    [
        Router.SYMMETRIC,
        *(pytest.param(each, marks=pytest.mark.thorough) for each in (Router.USUAL, Router.RENUMBERING)),
    ],
)
async def test_the_advised_ports_connect_a_mobile_site_and_stay_the_same_after_a_restart(internet, kind):
    office = await internet.add_site(kind, lan="192.168.7")
    machines = [await office.add("office"), await (await internet.add_mobile_site()).add("van")]
    agents = await start_agents(machines, default_token(), nat_probing=False, **NO_CLUSTER)
    await until_doctor_says(agents[1], "on a mobile connection, forward the ports at the other site")
    router, gossip, vpn, address = (await until_doctor_says(agents[0], FORWARD)).groups()
    assert router == "192.168.7.1"

    await agents[0].stop(signal.SIGTERM)
    await office.forward(address, [int(gossip), int(vpn)])
    await agents[0].start()
    await until_pings(agents)


@pytest.mark.thorough
async def test_two_symmetric_nats_are_named_and_the_advised_relay_connects_them(internet):
    sites = [await internet.add_site(kind) for kind in (Router.SYMMETRIC, Router.COUNTING)]
    token = default_token()
    agents = await start_agents([await site.add(f"{site.router.name}-1") for site in sites], token, **NO_CLUSTER)
    advice = r"both this site and the one at (\S+) are behind a symmetric NAT.*?each site.*?kairos install --relay"
    assert (await until_doctor_says(agents[0], advice))[1] == sites[1].router.ipv4

    relay = await internet.add_public("relay")
    await relay.start("kairos", "relay")  # the installed service runs this
    for agent in agents:
        await agent.stop(signal.SIGTERM)
        agent.configure(minimal_config(token, relays=[f"{relay.ipv4}:443"], **NO_CLUSTER))
        await agent.start()
    await until_pings(agents)
    await until_doctor_says(agents[0], "NAT: the external address is")


async def test_a_machine_whose_only_way_out_is_a_proxy_reaches_its_relay(internet):
    relay = await internet.add_public("relay")
    await relay.start("kairos", "relay")
    home = await (await internet.add_site()).add("home")
    office = await internet.add_site()
    await office.router.run("nft", "insert rule ip router forward drop")
    await office.router.start("python", "-c", PROXY, log="proxy")
    internet.lab.environment["HTTPS_PROXY"] = "http://192.168.1.1:3128"
    machines = [home, await office.add("office")]
    await until_pings(await start_agents(machines, default_token(), relays=[f"{relay.ipv4}:443"], **NO_CLUSTER))
