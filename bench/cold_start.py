"""Times the first kubectl after a laptop's reboot: `./run bench cold_start [--rounds N]`.

A lab has one node of real Kubernetes, and a laptop whose user has merged the kubeconfig. Each round cuts the laptop's
power, and runs `kubectl get nodes` three times: without a bridge, with the bridge that this has started, and with a
kubeconfig that has no exec entry, as the baseline. The host's page cache stays warm, so disk reads are not counted.
The benchmark fails if the first kubectl takes more than three seconds.
"""

from __future__ import annotations

import asyncio
from statistics import median

import click

from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.lab import Lab
from kairos_testing.laptop import Laptop

AIM = 3.0
CASES = {"after a reboot": "", "with a running bridge": "", "without the exec entry": "--kubeconfig printed"}


async def timed(laptop: Laptop, options: str) -> float:
    """Return the seconds that `kubectl get nodes` takes on the laptop."""
    clock = "date +%s.%N"
    start, *table, end = (await laptop.sh(f"{clock} && kubectl get nodes {options} && {clock}")).stdout.split()
    if "node" not in table:
        raise click.ClickException(f"kubectl does not list the node: {' '.join(table)}")
    return float(end) - float(start)


async def measure(rounds: int) -> list[list[float]]:
    """Return the seconds of each case, for each round."""
    distribution = await asyncio.to_thread(fetch_kubernetes)
    network = Network.new(1, operator=True)
    async with Lab(containers=True) as lab:
        node = await lab.add("node")
        laptop = await Laptop.set_up(await lab.add("laptop"))
        await distribution.install(node)
        settings = {"sections": {"kubeadm": distribution.settings()}, "plugins": {"engine": "kubeadm"}}
        agents = await launch([node], network, **settings)
        await laptop.add_cluster("kairos", network, network.cloud_config(**settings))
        await until(agents, lambda seen: seen[0]["phase"] == "ready", 300, "Kubernetes")
        await laptop.sh("kairos get-kubeconfig --merge --timeout 60 && kairos get-kubeconfig >printed")
        results = []
        for _ in range(rounds):
            await laptop.reboot()
            results.append([await timed(laptop, options) for options in CASES.values()])
            print("  ".join(f"{seconds:.2f} s" for seconds in results[-1]), flush=True)
        return results


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
def main(rounds: int) -> None:
    """Time kubectl after a reboot, and with a running bridge."""
    results = asyncio.run(measure(rounds))
    for number, case in enumerate(CASES):
        ratio = median(each[number] / each[-1] for each in results)
        print(f"{case:24} {median(each[number] for each in results):.2f} s  {ratio:.1f} times the baseline")
    if median(each[0] for each in results) > AIM:
        raise click.ClickException(f"the first kubectl after a reboot takes more than {AIM:g} s")


if __name__ == "__main__":
    main()
