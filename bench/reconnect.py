"""Times how two sites reconnect after a change of address: `./run bench reconnect [--against COMMIT] [--rounds N]`.

Each site has two machines behind a router, with only a token, the fake k3s, and the lab's replacement for the public
DHT. The time runs from the moment at which the network works again until every machine has pinged every other through
the VPN. The working tree and the other commit run at the same time, as do all changes. Needs root.
"""

from __future__ import annotations

import asyncio
import json
import random
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

import click
from idling.commits import install_commit

from kairos_testing.agents import Agent, install_engine
from kairos_testing.lab import Lab, Machine, dht
from kairos_testing.lab.internet import Internet, Site
from kairos_testing.lab.site import Router
from kairos_testing.sites import default_token, minimal_config, until_pings, until_ready

LIMIT = 400.0
"""Seconds after which a measurement ends. It then counts with this value, and no further round follows."""

REST = (30.0, 60.0)
"""Seconds between two rounds. They are random, so that a change meets the DHT's lookups at different moments."""

IDLE = 120.0
"""Seconds for which the idle traffic is counted."""

REBOOT = 30.0
"""Seconds that a router takes to restart."""

PUBLIC_PACE = "from kairos_discovery_dht import discovery\ndiscovery.OWN = discovery.PUBLIC\n"
"""Makes a commit without KAIROS_DHT_BOOTSTRAP use `p2p.bootstrap` with the rules of the public DHT."""


@dataclass
class Sites:
    """The network of one measurement, and its results."""

    home: Site
    shop: Site
    at_shop: list[Machine]
    agents: list[Agent]
    seconds: list[float] = field(default_factory=list)
    idle_rate: float = 0.0


async def redial_one(sites: Sites) -> None:
    await sites.shop.redial()


async def redial_both(sites: Sites) -> None:
    await asyncio.gather(sites.home.redial(), sites.shop.redial())


async def reboot_router(sites: Sites) -> None:
    await sites.shop.redial(pause=REBOOT, new_address=False)


async def pull_cables(sites: Sites) -> None:
    """Give the shop's machines a second link to their LAN, and remove the one that they use."""
    done = len(sites.seconds)
    for machine in sites.at_shop:
        await sites.shop.plug(machine, f"wlan{done + 1}", metric=600 + done)
    await asyncio.sleep(15)  # until the agents have published the second address
    for machine in sites.at_shop:
        await machine.run("ip", "link", "delete", f"wlan{done}" if done else "eth0")


async def change_prefix(sites: Sites) -> None:
    await sites.shop.change_ipv6_prefix()


@dataclass(frozen=True)
class Change:
    apply: Callable[[Sites], Awaitable[None]]
    router: Router = Router.USUAL
    ipv6: bool = False


CHANGES = {
    "one-address": Change(redial_one),
    "both-addresses": Change(redial_both),
    "router-reboot": Change(reboot_router, Router.RENUMBERING),
    "cable-to-wifi": Change(pull_cables),
    "ipv6-prefix": Change(change_prefix, ipv6=True),
}


async def start_sites(internet: Internet, change: Change, program: str) -> Sites:
    home, shop = [await internet.add_site(change.router, ipv6=change.ipv6) for _ in range(2)]
    machines = [await site.add(f"{site.router.name}-{number}") for site in (home, shop) for number in (1, 2)]
    settings = {} if program == "kairos" else {"bootstrap": list(dht.BOOTSTRAP)}
    config = minimal_config(default_token(), minimum_nodes=len(machines), **settings)
    agents = [Agent(machine, program) for machine in machines]
    for agent in agents:
        agent.configure(config)
        await agent.start()
    await until_ready(agents, LIMIT)
    if change.ipv6:  # from now on only IPv6 connects the sites
        for field_name in ("saddr", "daddr"):
            await shop.router.run("nft", f"insert rule ip router forward ip {field_name} {home.router.ipv4} drop")
    await until_pings(agents, LIMIT)
    return Sites(home, shop, machines[2:], agents)


async def external_bytes(site: Site) -> int:
    [link] = json.loads((await site.router.run("ip", "-json", "-stats", "link", "show", "eth0")).stdout)
    return int(link["stats64"]["rx"]["bytes"] + link["stats64"]["tx"]["bytes"])


async def measure(sites: Sites, change: Change, rounds: int) -> None:
    await asyncio.sleep(max(REST))
    before = await external_bytes(sites.shop)
    await asyncio.sleep(IDLE)
    sites.idle_rate = (await external_bytes(sites.shop) - before) / IDLE
    while len(sites.seconds) < rounds and LIMIT not in sites.seconds:
        await asyncio.sleep(random.uniform(*REST))
        await change.apply(sites)
        try:
            sites.seconds.append(await asyncio.wait_for(until_pings(sites.agents, 2 * LIMIT), LIMIT))
        except TimeoutError:
            sites.seconds.append(LIMIT)


async def compare(names: tuple[str, ...], other: str, rounds: int) -> dict[str, list[Sites]]:
    """Return the results of the working tree and of the other program, for each change."""
    async with Lab() as lab:
        install_engine(lab)
        internet = await Internet.start(lab)
        networks = {}
        for name in names:
            starting = (start_sites(internet, CHANGES[name], program) for program in ("kairos", other))
            networks[name] = await asyncio.gather(*starting)
        await asyncio.gather(*(measure(each, CHANGES[name], rounds) for name in names for each in networks[name]))
        return networks


def install_with_public_pace(commit: str, directory: Path) -> str:
    """Install a commit, and return its `kairos` executable."""
    program = Path(install_commit(commit, directory))
    shebang, _, code = program.read_text().partition("\n")
    program.write_text(f"{shebang}\n{PUBLIC_PACE}{code}")
    return str(program)


def spread(seconds: list[float]) -> str:
    return f"{median(seconds):.1f} ({min(seconds):.0f} to {max(seconds):.0f})"


@click.command(help=__doc__)
@click.option("--against", default="0fc96afe", show_default=True, metavar="COMMIT", help="The commit to compare with.")
@click.option("--rounds", default=5, show_default=True, type=click.IntRange(1), help="How often each change happens.")
@click.option("--change", "names", multiple=True, type=click.Choice(list(CHANGES)), help="Only this one; repeatable.")
def main(against: str, rounds: int, names: tuple[str, ...]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        program = install_with_public_pace(against, Path(directory))
        results = asyncio.run(compare(names or tuple(CHANGES), program, rounds))
    print(f"{'median seconds':16}{'working tree':22}{against:22}{'ratio':8}idle bytes/s of a site, and their ratio")
    for name, (ours, theirs) in results.items():
        ratio = median(ours.seconds) / median(theirs.seconds)
        idle = f"{ours.idle_rate:.0f} / {theirs.idle_rate:.0f} = {ours.idle_rate / theirs.idle_rate:.2f}"
        print(f"{name:16}{spread(ours.seconds):22}{spread(theirs.seconds):22}{ratio:<8.2f}{idle}")


if __name__ == "__main__":
    main()
