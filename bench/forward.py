"""Compares `kairos forward` with the VPN: `./run bench forward [--rounds N] [--seconds S]`.

One iperf3 TCP stream runs between two lab machines in each direction, alternately through the VPN and through a
forward. The forward runs as `nobody`, without a TUN device. The benchmark fails below half of the VPN's throughput.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from statistics import median

import click

from kairos_testing.agents import Network, launch, until
from kairos_testing.lab import Lab, Machine

LEAST_RATIO = 0.5
VPN_TIMEOUT = 60.0
DIRECTIONS = {"there": (), "back": ("--reverse",)}
AS_NOBODY = ("unshare", "--mount", "sh", str(Path(__file__).parents[1] / "tests/system/as_nobody.sh"))


async def until_direct(client: Machine, address: str) -> None:
    """Wait until the VPN has a direct path. Raises TimeoutError."""
    async with asyncio.timeout(VPN_TIMEOUT):
        while True:
            await client.run("ping", "-c", "1", "-w", f"{VPN_TIMEOUT:.0f}", address, timeout=2 * VPN_TIMEOUT)
            peers = json.loads((await client.run("kairos", "vpn", "peers", "--json")).stdout)
            if all((peer["path"] or "").startswith("direct") for peer in peers):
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


async def prepare(lab: Lab) -> tuple[Machine, str]:
    """Start two agents, an iperf3 server and `kairos forward`. Return the client and the server's VPN address."""
    client = await lab.add("client")
    server = await lab.add("server")
    network = Network.new(2)
    agents = await launch([client, server], network, role="none")
    seen = await until(agents, lambda seen: all(each["me"]["address"] for each in seen), VPN_TIMEOUT, "a VPN")
    await until_direct(client, seen[1]["me"]["address"])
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
