"""Compares the VPN's speed on a probed and a hole-punched path: `./run bench probed_vpn`.

A machine at home serves one in a shop and one behind a symmetric NAT. The lab's internet has no delay here, so the CPUs
limit the speed. The two clients take turns, and the results are medians.
"""

from __future__ import annotations

import asyncio
from statistics import median

import click
from relayed_vpn import stream, until_path

from kairos_testing.agents import install_engine
from kairos_testing.lab import Lab
from kairos_testing.lab.internet import Internet
from kairos_testing.lab.site import Router
from kairos_testing.sites import default_token, start_agents, until_ready

SITES = {"home": Router.USUAL, "shop": Router.USUAL, "van": Router.SYMMETRIC}


async def compare(runs: int, seconds: int) -> None:
    """Print the speed of one TCP stream on both paths, in each direction."""
    async with Lab() as lab:
        install_engine(lab)
        internet = await Internet.start(lab)
        await internet.backbone.run("ip", "route", "flush", "table", "100")
        home, shop, van = [await (await internet.add_site(kind)).add(name) for name, kind in SITES.items()]
        agents = await start_agents([home, shop, van], default_token())
        address = (await until_ready(agents))[0]["me"]["address"]
        await home.start("iperf3", "--server")
        for client in (shop, van):
            await until_path(client, address, "direct")
        for direction, options in (("to home", ()), ("from home", ("--reverse",))):
            punched = []
            probed = []
            for _ in range(runs):
                punched.append(await stream(shop, address, seconds, *options))
                probed.append(await stream(van, address, seconds, *options))
            print(f"{direction}: punched {median(punched):.0f} Mbit/s, probed {median(probed):.0f} Mbit/s")


@click.command()
@click.option("--runs", default=3, show_default=True, help="Tests for each path and direction.")
@click.option("--seconds", default=3, show_default=True, help="Duration of one test.")
def main(runs: int, seconds: int) -> None:
    """Measure the VPN on a probed path, and on a hole-punched one."""
    asyncio.run(compare(runs, seconds))


if __name__ == "__main__":
    main()
