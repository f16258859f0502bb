"""Times `kairos open` on a laptop without root or the VPN: `./run bench opening [--rounds N]`.

A lab has one node of real Kubernetes with Traefik, HTTPS and a ready application. Each round cuts the laptop's power,
and runs the command twice: without a bridge, and with the bridge that this has started. The time runs until the link is
printed, and the link must then show the page. The benchmark fails if a running bridge needs more than three seconds.
"""

from __future__ import annotations

import asyncio
from statistics import median
from typing import Any

import click

from kairos_testing.agents import Network, launch, until
from kairos_testing.images import REGISTRY, web_application
from kairos_testing.kubernetes import Kubectl, fetch_kubernetes
from kairos_testing.kubernetes.ingress import application_objects, install_traefik
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.laptop import Laptop

AIM = 3.0
CASES = ("after a reboot", "with a running bridge")
PAGE = "Welcome"

TIMED = """
rm -f link; mkfifo link
date +%s.%N
kairos open shop --no-open --timeout 5m >link &
read url <link
date +%s.%N
curl -sSf "$url"
kill $!
"""


async def timed(laptop: Laptop) -> float:
    """Return the seconds until `kairos open` prints its link."""
    start, end, page = (await laptop.sh(TIMED)).stdout.split(maxsplit=2)
    if PAGE not in page:
        raise click.ClickException(f"the link shows another page: {page}")
    return float(end) - float(start)


async def set_up(lab: Lab) -> Laptop:
    """Return a laptop whose cluster serves https://shop.kairos."""
    distribution = await asyncio.to_thread(fetch_kubernetes)
    network = Network.new(1, operator=True)
    node = await lab.add("node")
    laptop = await Laptop.set_up(await lab.add("laptop"))
    await distribution.install(node)
    settings: dict[str, Any] = {
        "sections": {"kubeadm": distribution.settings()},
        "plugins": {"engine": "kubeadm"},
        "dns": True,
    }
    agents = await launch([node], network, **settings)
    await laptop.add_cluster("kairos", network, network.cloud_config(**settings))
    await until(agents, lambda seen: seen[0]["phase"] == "ready", 400, "Kubernetes")
    laptop.file("shop.tar").write_bytes(web_application("shop:1", PAGE))
    await laptop.sh("kairos image push shop.tar && kairos https enable")
    kubectl = Kubectl(node, "/etc/kubernetes/admin.conf")
    await install_traefik(kubectl)
    await kubectl.apply(*application_objects("shop", f"{REGISTRY}/shop:1"))
    await eventually(lambda: node.run("curl", "-sSfk", "https://shop.kairos"), 400)
    return laptop


async def measure(rounds: int) -> list[list[float]]:
    """Return the seconds of each case, for each round."""
    async with Lab(containers=True) as lab:
        laptop = await set_up(lab)
        results = []
        for _ in range(rounds):
            await laptop.reboot()
            results.append([await timed(laptop) for _ in CASES])
            print("  ".join(f"{seconds:.2f} s" for seconds in results[-1]), flush=True)
        return results


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=7, show_default=True)
def main(rounds: int) -> None:
    """Time `kairos open` after a reboot, and with a running bridge."""
    medians = [median(column) for column in zip(*asyncio.run(measure(rounds)), strict=True)]
    for case, seconds in zip(CASES, medians, strict=True):
        print(f"{case:24} {seconds:.2f} s")
    if medians[-1] > AIM:
        raise click.ClickException(f"with a running bridge, the link takes more than {AIM:g} s")


if __name__ == "__main__":
    main()
