"""How long a cluster takes by Kairos, and by hand, in turns: `./run bench by_hand [--nodes N] [--rounds R]`.

By hand, one `k3s server` and an `k3s agent` on every other machine are started at the same moment, with the token and
the server's address typed in. Both are timed until Kubernetes calls every node ready. It takes the k3s that is on the
PATH; without one it takes the stand-in, whose own time says nothing of k3s'.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from statistics import median

import click

from kairos_testing.agents import Network, install_engine, launch
from kairos_testing.lab import Lab, LabError, Machine

CLUSTER_TIMEOUT = 180.0
"""Seconds for a cluster to form."""

TOKEN = "by-hand"
KUBECONFIG = "/etc/rancher/k3s/k3s.yaml"
"""Only a server has it. kubectl runs nowhere else, and not before: it would take processors from what is timed."""


async def start_by_hand(machines: Sequence[Machine]) -> None:
    """Start a server on the first machine and agents on the others, all at once."""
    server = machines[0].ipv4
    url = f"https://{server}:6443"
    await asyncio.gather(
        machines[0].start("k3s", "server", f"--token={TOKEN}", f"--node-ip={server}"),
        *(
            machine.start("k3s", "agent", f"--server={url}", f"--token={TOKEN}", f"--node-ip={machine.ipv4}")
            for machine in machines[1:]
        ),
    )


async def start_by_kairos(machines: Sequence[Machine]) -> None:
    """Start an agent of Kairos on every machine, all at once."""
    await launch(machines, Network.new(len(machines)))


async def are_ready(machine: Machine, count: int) -> bool:
    """Ask the server on a machine, if there is one, whether so many nodes are ready."""
    if not machine.path(KUBECONFIG).exists():
        return False
    listed = await machine.run("k3s", "kubectl", "get", "nodes", check=False)
    return sum("Ready" in line.split()[1:2] for line in listed.stdout.splitlines()) == count


async def timed(nodes: int, start: Callable[[Sequence[Machine]], Awaitable[None]]) -> float:
    """Return the seconds from the start until Kubernetes calls all nodes ready. Raises LabError."""
    async with Lab(nodes) as lab:
        install_engine(lab)
        began = time.monotonic()
        await start(lab.machines)
        while time.monotonic() < began + CLUSTER_TIMEOUT:
            if any(await asyncio.gather(*(are_ready(machine, nodes) for machine in lab.machines))):
                return time.monotonic() - began
            await asyncio.sleep(0.2)
    raise LabError(f"no cluster of {nodes} nodes within {CLUSTER_TIMEOUT:g} s")


async def measure(nodes: int, rounds: int) -> float:
    """Grow clusters in turns, in changing order; return the median of the ratios."""
    ratios = []
    for number in range(rounds):
        starts = (start_by_kairos, start_by_hand) if number % 2 else (start_by_hand, start_by_kairos)
        took = {start: await timed(nodes, start) for start in starts}
        hand, kairos = took[start_by_hand], took[start_by_kairos]
        ratios.append(kairos / hand)
        click.echo(f"round {number + 1}: by hand {hand:.1f} s, by Kairos {kairos:.1f} s, {ratios[-1]:.2f} x", err=True)
    return median(ratios)


@click.command()
@click.option("--nodes", default=3, show_default=True, help="Machines in the cluster.")
@click.option("--rounds", default=3, show_default=True, help="Clusters to grow in each way.")
def main(nodes: int, rounds: int) -> None:
    """Measure how much longer a cluster takes by Kairos than by hand."""
    click.echo(f"by Kairos a cluster takes {asyncio.run(measure(nodes, rounds)):.2f} times as long")


if __name__ == "__main__":
    main()
