"""Compares `kairos forward` with the VPN: `./run bench forward [--rounds N] [--seconds S]`.

One iperf3 TCP stream runs between two lab machines in each direction, alternately through the VPN and through a
forward. The forward runs as `nobody`, without a TUN device. The benchmark fails below half of the VPN's throughput.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from statistics import median

import click
from relayed_vpn import VPN_TIMEOUT, stream, until_path

from kairos_testing.agents import Network, launch, until
from kairos_testing.lab import Lab, Machine

LEAST_RATIO = 0.5
DIRECTIONS = {"there": (), "back": ("--reverse",)}
AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "tests/system/as_nobody.sh"))


async def prepare(lab: Lab) -> tuple[Machine, str]:
    """Start two agents, an iperf3 server and `kairos forward`. Return the client and the server's VPN address."""
    client = await lab.add("client")
    server = await lab.add("server")
    network = Network.new(2)
    agents = await launch([client, server], network, role="none")
    seen = await until(agents, lambda seen: all(each["me"]["address"] for each in seen), VPN_TIMEOUT, "a VPN")
    await until_path(client, seen[1]["me"]["address"], "direct")
    await server.start("iperf3", "--server")
    await client.run("install", "-d", "-o", "65534", "/run/nobody")  # its state is deleted with the machine
    command = (*AS_NOBODY, "rm /dev/net/tun", sys.base_prefix, "kairos", "forward", "server:5201", "--dht=false")
    forward = await client.start(*command, "--state=/run/nobody", env={"KAIROS_TOKEN": network.token})
    while "Forwarding" not in forward.last_lines():
        await forward.pid()  # raises if it has exited
        await asyncio.sleep(0.2)
    return client, seen[1]["me"]["address"]


async def compare(rounds: int, seconds: int) -> float:
    """Measure and print the throughput of `kairos forward` relative to the VPN, in both directions.

    Returns the median ratio of the worse direction.
    """
    ratios: dict[str, list[float]] = {direction: [] for direction in DIRECTIONS}
    async with Lab() as lab:
        client, address = await prepare(lab)
        for _ in range(rounds):
            for direction, options in DIRECTIONS.items():
                vpn, forward = [await stream(client, host, seconds, *options) for host in (address, "127.0.0.1")]
                print(f"{direction:5}  VPN {vpn:6.0f} Mbit/s  forward {forward:6.0f} Mbit/s", flush=True)
                ratios[direction].append(forward / vpn)
    print("forward / VPN:", ", ".join(f"{median(each):.2f} {direction}" for direction, each in ratios.items()))
    return min(map(median, ratios.values()))


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--seconds", type=click.IntRange(1), default=2, show_default=True, help="Duration of one test.")
def main(rounds: int, seconds: int) -> None:
    """Compare the throughput of a port forward and the VPN."""
    if asyncio.run(compare(rounds, seconds)) < LEAST_RATIO:
        raise click.ClickException(
            f"the throughput of `kairos forward` is less than {LEAST_RATIO} times the throughput of the VPN"
        )


if __name__ == "__main__":
    main()
