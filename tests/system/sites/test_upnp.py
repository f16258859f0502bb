"""Agents map ports at the real miniupnpd, with only UPnP turned on."""

import asyncio
import re
import signal

import pytest

from kairos_testing.agents import until
from kairos_testing.lab.site import Router
from kairos_testing.lab.upnp import serve_upnp
from kairos_testing.sites import TIMEOUT, default_token, start_agents, until_pings

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

NO_CLUSTER = {"minimum_nodes": 9}


async def until_output(machine, holds, *command):
    async with asyncio.timeout(TIMEOUT):
        while not holds(shown := (await machine.run(*command, check=False)).stdout):  # noqa: ASYNC110 - no event
            await asyncio.sleep(1)
    return shown


async def until_doctor_says(machine, words):
    await until_output(machine, lambda shown: words in " ".join(shown.split()), "kairos", "doctor")


async def until_mappings(site, count):
    await until_output(site.router, lambda shown: shown.count(" dnat ") == count, "nft", "list table inet upnp")


async def add_asking(internet, site, name):
    """Add a machine that may ask its router for ports."""
    internet.lab.environment["KAIROS_PORTMAP"] = "on"
    machine = await site.add(name)
    del internet.lab.environment["KAIROS_PORTMAP"]
    return machine


async def test_upnp_connects_two_symmetric_nats_and_the_mappings_end_with_the_agent(internet):
    home, shop = [await internet.add_site(Router.SYMMETRIC) for _ in range(2)]
    at_home, at_shop = [await serve_upnp(internet, site) for site in (home, shop)]
    token = default_token()
    [agent] = await start_agents([await add_asking(internet, home, "home")], token, **NO_CLUSTER)
    await until_doctor_says(agent.machine, "UPnP is tried once the network has another site")
    assert "M-SEARCH" not in at_home.last_lines(1000)

    [turned_off] = await start_agents([await shop.add("shop")], token, **NO_CLUSTER)
    await until_pings([agent, turned_off])
    await until_mappings(home, 3)  # gossip by UDP and TCP, and the VPN
    await until_doctor_says(agent.machine, f"192.168.1.1 forwards {home.router.ipv4}:7373 (UDP, TCP) and")
    assert "M-SEARCH" in at_home.last_lines(1000)
    assert "M-SEARCH" not in at_shop.last_lines(1000)

    await agent.stop(signal.SIGTERM)
    await until_mappings(home, 0)


@pytest.mark.thorough
async def test_two_machines_share_a_router_and_keep_their_mappings_through_a_crash_and_its_restart(internet):
    home = await internet.add_site(Router.SYMMETRIC)
    server = await serve_upnp(internet, home)
    machines = [await add_asking(internet, home, name) for name in ("home-1", "home-2")]
    machines.append(await (await internet.add_mobile_site()).add("van"))
    agents = await start_agents(machines, default_token(), **NO_CLUSTER)
    await until_pings(agents)
    await until_mappings(home, 6)

    await agents[0].stop()
    await agents[0].start()
    await until_doctor_says(machines[0], "(UDP) to this machine, by UPnP")
    await until_mappings(home, 6)

    await server.kill(signal.SIGTERM)
    await home.router.run("nft", "insert rule ip router forward drop")
    await until(agents, lambda seen: not any(all(m["alive"] for m in s["machines"]) for s in seen), TIMEOUT, "the loss")
    await serve_upnp(internet, home)
    await asyncio.sleep(30)
    await home.router.run("nft", "-f", "/run/router.nft")
    await until_mappings(home, 6)
    await until_pings(agents)


async def test_the_child_has_no_privileges_and_no_secrets_when_it_reads_from_the_router(lab):
    machine = await lab.add("node")
    shown = (await machine.run("python", "-c", WATCH_CHILD, env={"KAIROS_TOKEN": "s3cret"}, timeout=TIMEOUT)).stdout
    assert "PATH=" in shown
    assert "s3cret" not in shown
    for line in (r"Uid:(\t65534){4}", r"Gid:(\t65534){4}", r"Groups:\s*", r"CapPrm:\t0+", r"NoNewPrivs:\t1"):
        assert re.search(f"^{line}$", shown, re.MULTILINE), shown


WATCH_CHILD = """
import asyncio, pathlib, socket, subprocess
from kairos_discovery_portmap.upnp.mapper import run_child
from kairos_discovery_portmap.upnp.orders import Order

async def main():
    router = socket.socket(type=socket.SOCK_DGRAM)
    router.bind(("127.0.0.1", 1900))
    child = asyncio.create_task(run_child(Order(gateway="127.0.0.1", own="127.0.0.1")))
    await asyncio.to_thread(router.recv, 2048)
    pid = int(subprocess.check_output(["pgrep", "-f", "upnp[.]child"]))
    for name in ("status", "environ"):
        print(pathlib.Path(f"/proc/{pid}/{name}").read_text())
    child.cancel()

asyncio.run(main())
"""
