"""Compares the VPN's direct and relayed speed: `./run bench relayed_vpn [--router KIND] [--delay S]`.

The lab has two sites, a relay and a private DHT. First the routers allow the VPN, then they block UDP (or are
`symmetric`). iperf3 and ping measure one TCP stream in each direction, and the round-trip time with and without a
stream. The relay, agents and data planes share the CPUs.
"""

from __future__ import annotations

import asyncio
import json
import time

import click

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.demo import rendezvous
from kairos_testing.lab import Lab, Machine
from kairos_testing.lab.site import Router, add_site, configure_router

VPN_TIMEOUT = 60.0
SITES = ("shop", "ship")


async def make_sites(lab: Lab, delay: float) -> tuple[Machine, Machine, str]:
    """Start a relay, a DHT and two sites behind NAT. Return each site's machine, and the second one's VPN address."""
    install_engine(lab)
    public = await lab.add("public")
    await public.start("kairos", "relay", log="relay")
    await launch([public], Network.new(9), bootstrap=rendezvous(public)["bootstrap"])
    one, other = [await add_site(lab, name, delay=delay) for name in SITES]
    agents = await launch([one, other], Network.new(2), **rendezvous(public))
    seen = await until(agents, lambda seen: all(each["me"]["address"] for each in seen), VPN_TIMEOUT, "a VPN")
    return one, other, seen[1]["me"]["address"]


async def until_path(client: Machine, address: str, wanted: str) -> None:
    """Wait until the VPN's path is `direct` or `relay`, as given. Raises TimeoutError."""
    async with asyncio.timeout(VPN_TIMEOUT):
        while True:
            await client.run("ping", "-c", "1", "-w", f"{VPN_TIMEOUT:.0f}", address, timeout=2 * VPN_TIMEOUT)
            peers = json.loads((await client.run("kairos", "vpn", "peers", "--json")).stdout)
            if all((peer["path"] or "").startswith(wanted) for peer in peers):
                return
            await asyncio.sleep(0.5)


async def stream(client: Machine, address: str, seconds: int, *options: str) -> float:
    """Return the Mbit/s of one TCP stream."""
    command = ("iperf3", "--client", address, "--time", str(seconds), "--json", *options)
    await asyncio.sleep(1)  # the server may still be finishing the last test
    output = await client.run(*command, timeout=seconds + VPN_TIMEOUT)
    result = json.loads(output.stdout)
    if "sum_received" not in result["end"]:
        raise click.ClickException(f"iperf3: {result.get('error')}")
    return float(result["end"]["sum_received"]["bits_per_second"]) / 1e6


async def round_trip(client: Machine, address: str, seconds: int) -> str:
    """Return ping's minimum, mean, maximum and deviation of the round-trip time, in milliseconds."""
    output = await client.run("ping", "-i", "0.2", "-w", str(seconds), address, timeout=seconds + VPN_TIMEOUT)
    return output.stdout.splitlines()[-1].partition("= ")[2]


async def measure(one: Machine, address: str, seconds: int) -> tuple[float, float]:
    """Print the results for the current VPN path, and return the Mbit/s in both directions."""
    print(f"  round trip           {await round_trip(one, address, seconds)}")
    there = await stream(one, address, seconds)
    back = await stream(one, address, seconds, "--reverse")
    print(f"  one stream forward   {there:.0f} Mbit/s\n  one stream reverse   {back:.0f} Mbit/s")
    beside, _ = await asyncio.gather(round_trip(one, address, seconds), stream(one, address, seconds + 1))
    print(f"  round trip, loaded   {beside}")
    return there, back


async def compare(router: Router, delay: float, seconds: int) -> None:
    """Measure the direct VPN path and then the relayed path, and print the ratio."""
    async with Lab() as lab:
        one, other, address = await make_sites(lab, delay)
        await other.start("iperf3", "--server")
        await until_path(one, address, "direct")
        print("directly")
        direct = await measure(one, address, seconds)
        for site in SITES:
            await configure_router(lab, site, router)
        began = time.monotonic()
        await until_path(one, address, "relay")
        print(f"through the relay, after {time.monotonic() - began:.0f} s")
        relayed = await measure(one, address, seconds)
        print(f"relay / direct: {relayed[0] / direct[0]:.2f} forward, {relayed[1] / direct[1]:.2f} reverse")


@click.command()
@click.option("--router", type=click.Choice([Router.NO_UDP, Router.SYMMETRIC]), default=Router.NO_UDP)
@click.option("--delay", default=0.0, show_default=True, help="Outbound delay of each router in seconds.")
@click.option("--seconds", default=5, show_default=True, help="Duration of one test.")
def main(router: str, delay: float, seconds: int) -> None:
    """Measure the VPN through a relay, and directly."""
    asyncio.run(compare(Router(router), delay, seconds))


if __name__ == "__main__":
    main()
