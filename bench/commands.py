"""Times the everyday commands and the dashboard: `./run bench commands [--machines N]...`.

Each cluster has the fake k3s, and a laptop whose bridge runs. It is measured twice: with few pods, volumes and backups,
and then with many. Every command starts its own Python, as for a user. A result is the median of the rounds.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import click
from playwright.async_api import async_playwright

from kairos_app.cli.output import format_columns
from kairos_core.kubernetes.objects import kind_of, path_of
from kairos_testing.fleets import LabFleet
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.lab import Lab, LabError
from kairos_testing.volumes import claim_object, fetch_restic, volume_object

KAIROS = str(Path(sys.executable).with_name("kairos"))
VOLUMES = "/var/lib/rancher/volumes"
CHANGE = "/run/change.yaml"

PODS_OF_AN_APPLICATION = 10
SETTLE = 15.0
"""Seconds in which the agents read the new objects."""

COMMANDS = (
    "status",
    "doctor",
    "ping node-2 --count 1",
    "get-kubeconfig",
    "logs node-2",
    "open",
    "image list",
    "volume list",
    "volume backup app-0",
    "backup list",
    "backup create",
    f"apply {CHANGE} --dry-run",
    "node remove node-3 --dry-run",
    "dashboard --no-open",
)


@dataclass(frozen=True, slots=True)
class Size:
    """Each application has its pods, an Ingress and a volume. `backups` counts those of the cluster, and of volumes."""

    name: str
    applications: int
    backups: int


SIZES = (Size("few", applications=2, backups=1), Size("many", applications=60, backups=12))


def objects_of(name: str, node: str, nodes: Sequence[str]) -> Iterator[dict[str, Any]]:
    """Yield a ready application. Its first pod is on `node`, and has the volume."""
    labels = {"app": name}
    spec: dict[str, Any] = {"containers": [{"name": name, "image": "shop:1"}]}
    replicas = dict.fromkeys(("replicas", "readyReplicas", "availableReplicas"), PODS_OF_AN_APPLICATION)
    template = {"metadata": {"labels": labels}, "spec": spec}
    deployment = {"replicas": PODS_OF_AN_APPLICATION, "selector": {"matchLabels": labels}, "template": template}
    metadata = {"name": name, "namespace": "default"}
    yield {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": deployment, "status": replicas}
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{name}-1", "controller": True}
    own = {"labels": labels | {"pod-template-hash": "1"}, "ownerReferences": [owner]}
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    for number in range(PODS_OF_AN_APPLICATION):
        place = nodes[(nodes.index(node) + number) % len(nodes)]
        pod = {"metadata": {**metadata, **own, "name": f"{name}-1-{number}"}, "spec": spec | {"nodeName": place}}
        yield {"kind": "Pod", **pod, "status": status}
    yield {"kind": "Service", "metadata": metadata, "spec": {"selector": labels, "ports": [{"port": 80}]}}
    yield ingress_object(name, f"{name}.kairos")


async def grow(fleet: LabFleet, before: Size, size: Size) -> None:
    """Add the applications and backups that a size has more."""
    master = fleet.nodes[0].machine
    administrator = Administrator.read(master.path("/etc/rancher/k3s/k3s.yaml"))
    names = [each.name for each in fleet.nodes]

    async def create(item: dict[str, Any]) -> str:
        path = path_of(kind_of(item), "" if item["kind"] == "PersistentVolume" else "default")
        status, text = await master.call(partial(administrator.ask, "POST", path, item))
        if status >= 300:
            raise LabError(text)
        return text

    for number in range(before.applications, size.applications):
        name = f"app-{number}"
        node = fleet.nodes[number % len(names)].machine
        node.path(f"{VOLUMES}/{name}").mkdir(parents=True)
        node.path(f"{VOLUMES}/{name}/data").write_text(name)
        claim = json.loads(await create(claim_object(name, volumeName=name)))
        await create(volume_object(name, node.name, f"{VOLUMES}/{name}", uid=claim["metadata"]["uid"]))
        for item in objects_of(name, node.name, names):
            await create(item)
    for number in range(before.backups, size.backups):
        await asyncio.gather(fleet.kairos("volume", "backup", f"app-{number}"), fleet.kairos("backup", "create"))
    await asyncio.sleep(SETTLE)


async def median_time(rounds: int, work: Callable[[], Awaitable[object]]) -> str:
    times = []
    for _ in range(rounds):
        began = time.monotonic()
        await work()
        times.append(time.monotonic() - began)
    return f"{median(times):.2f}"


async def time_dashboard(fleet: LabFleet, rounds: int) -> str:
    """Return the seconds from the request of the page until it shows the machines."""
    program = fleet.lab.directory / "browser"
    program.write_text(f'#!/bin/sh\nexec nsenter --target={fleet.laptop.machine.pid} --net chromium "$@"\n')
    program.chmod(0o700)
    link = (await fleet.laptop.machine.run("kairos", "dashboard", "--no-open")).stdout.strip()
    async with async_playwright() as driver, await driver.chromium.launch(executable_path=program) as browser:
        page = await browser.new_page(reduced_motion="reduce")
        await page.goto(link)

        async def load() -> None:
            await page.reload()
            await page.get_by_role("button", name="node-2", exact=True).first.wait_for()

        return await median_time(rounds, load)


async def measure(machines: int, rounds: int) -> dict[str, list[str]]:
    """Return the results of one cluster, by the heading of their column."""
    columns = {}
    async with Lab() as lab:
        fleet = await LabFleet.create(lab)
        fleet.laptop.machine.path(CHANGE).write_text("k3s-agent: {args: [--node-label=bench=1]}")
        for number in range(1, machines + 1):
            agent = await fleet.add(f"node-{number}", volumes={"restic": str(fetch_restic()), "enable": False})
            await agent.start()
        await fleet.wait_until_ready()

        async def run(command: str) -> None:
            must_pass = command != "doctor"  # it reports what the lab's host lacks
            await fleet.laptop.machine.run(
                KAIROS, *command.split(), env=fleet.environment, check=must_pass, timeout=600
            )

        for before, size in pairwise((Size("none", 0, 0), *SIZES)):
            await grow(fleet, before, size)
            times = [await median_time(rounds, partial(run, command)) for command in COMMANDS]
            times.append(await time_dashboard(fleet, rounds))
            columns[f"{machines}, {size.name.upper()}"] = times
            click.echo(f"{machines} machines, {size.name}: {' '.join(times)}", err=True)
    return columns


@click.command()
@click.option("--machines", type=click.IntRange(3), multiple=True, default=(3, 30), show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
def main(machines: Sequence[int], rounds: int) -> None:
    """Time the everyday commands and the dashboard, in seconds."""
    columns: dict[str, list[str]] = {}
    for count in machines:
        columns |= asyncio.run(measure(count, rounds))
    rows = zip((*COMMANDS, "the dashboard's page"), *columns.values(), strict=True)
    print(format_columns(("SECONDS", *columns), list(rows)))


if __name__ == "__main__":
    main()
