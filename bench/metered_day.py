"""Measures a whole day of a metered worker at another site: `./run bench metered_day [--hours N]`.

A master and a worker are at home, and the metered worker is elsewhere. They run in virtual time, without jumps, with
the fake k3s and a backup of 2 MB. The result is what the metered worker's agent exchanges with the other agents.

`./run bench idle` measures ten quiet minutes, which are the median here. The rest is the work that it misses.
Virtual time has no VPN, DHT or TLS, and counts streams without their headers.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
from collections import Counter
from statistics import median

import click

from kairos_core.registry.builtin_names import USUAL_PORT
from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import Lab, Machine
from kairos_testing.virtual import run

WINDOW = 600
MB = 1e6

KINDS = {"datagrams": f"udp/{USUAL_PORT}", "streams": f"tcp/{USUAL_PORT}"}

PLACES = {
    "master": {"role": "master", "site": "home"},
    "worker": {"role": "worker", "site": "home"},
    "van": {"role": "worker", "site": "road", "metered": True},
}


async def add_data(master: Machine) -> None:
    for number in range(4):
        data = {"noise": base64.b64encode(os.urandom(500_000)).decode()}
        metadata = {"name": f"noise-{number}", "namespace": "default"}
        item = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}
        master.path("/run/item.json").write_text(json.dumps(item))
        await master.run("k3s", "kubectl", "create", "-f", "/run/item.json")


async def idle(lab: Lab, hours: int) -> list[Counter[str]]:
    """Return the traffic of each ten minutes."""
    from kairos_testing.virtual.activity import Activity  # it works only within the simulation

    install_engine(lab)
    network = Network.new(1, operator=True)
    agents = []
    for name, settings in PLACES.items():
        agents += await launch([await lab.add(name)], network, vpn={"create": False}, **settings)
    await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 120, "a cluster")
    await add_data(agents[0].machine)
    await asyncio.sleep(WINDOW)  # the first backup belongs to the cluster's start
    traffic = []
    for _ in range(hours * 3600 // WINDOW):
        activity = Activity(agents[-1].machine)
        await asyncio.sleep(WINDOW)
        traffic.append(activity.traffic())
    return traffic


@click.command(help=__doc__)
@click.option("--hours", type=click.IntRange(1), default=24, show_default=True, help="Virtual hours to measure.")
def main(hours: int) -> None:
    traffic = run(idle, hours).result
    for name, kind in KINDS.items():
        windows = [each[kind] for each in traffic]
        quiet = median(windows) * len(windows)
        click.echo(f"{name}: {sum(windows) / MB:.2f} MB, of which quiet minutes would have {quiet / MB:.2f} MB")


if __name__ == "__main__":
    main()
