"""Compares `kairos deploy` with k3sup and k3s-ansible: `./run bench deploy RELEASE --installer FILE --k3sup PROGRAM`.

RELEASE is a directory from `kairos k3s download`. Each tool gets new, blank machines, and installs one master with all
add-ons from the laptop's copy of that release. The time runs from the first command until a pod on each node has
reached a Service by its name. Kairos' archive is already in the laptop's cache.

The tools take turns, in alternating order. `--task` adds an everyday task, which k3sup's owner does by hand.
You supply the other tools, and k3s' install.sh for them. Every user must be able to run ansible-playbook.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import click
from racing import tools
from racing.judge import Judge
from racing.machines import Setup, Trial, blank_machines
from racing.tasks import Tasks

from kairos_testing.kubernetes import K3sRelease
from kairos_testing.ssh_site import ARCH, ROOT

Tool = Callable[[Trial], Awaitable[tools.Work]]
Figures = dict[str, float]

TIMEOUT = 900.0
"""Seconds for an installation or a task."""

SETTLE = 30.0
"""Seconds between the start of the add-ons and the first task. They are busy at first."""

_FILE = click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path)
_DIRECTORY = click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path)


async def install(trial: Trial, judge: Judge, tool: Tool) -> Figures:
    """Time one installation."""
    work = await tool(trial)
    figures = {}

    async def run_command() -> None:
        await work()
        figures["the command returns, s"] = trial.elapsed()

    async def watch() -> None:
        await judge.create_probes()
        await judge.until_probes_print("STARTED")
        figures["a pod runs on each node, s"] = trial.elapsed()
        await judge.until_probes_print("REACHED")
        figures["each reaches a Service, s"] = trial.elapsed()

    os.sync()
    sent = trial.bytes_sent()
    trial.restart_stopwatch()
    await asyncio.gather(run_command(), watch())
    figures["sent by the laptop, MB"] = (trial.bytes_sent() - sent) / 1e6
    return figures


async def run_trial(setup: Setup, name: str, tool: Tool, tasks: Sequence[str]) -> Figures:
    """Install a cluster with a tool, and time the tasks on it."""
    async with blank_machines(setup) as trial:
        judge = Judge(trial)
        figures = await asyncio.wait_for(install(trial, judge, tool), TIMEOUT)
        if tasks and name != "k3s-ansible":
            await asyncio.wait_for(judge.until_add_ons_run(), TIMEOUT)
            await asyncio.sleep(SETTLE)
            everyday = Tasks(trial, judge, has_kairos=name == "kairos")
            for task in tasks:
                figures[f"{task}, s"] = await asyncio.wait_for(getattr(everyday, task)(), TIMEOUT)
        return figures


def print_summary(rounds: Sequence[Mapping[str, Figures]]) -> None:
    """Print each tool's medians, and the medians of the rounds' ratios of Kairos to that tool."""
    for figure in rounds[0]["kairos"]:
        cells = []
        for name in (name for name, figures in rounds[0].items() if figure in figures):
            cell = f"{name} {median(each[name][figure] for each in rounds):.3g}"
            ratio = median(each["kairos"][figure] / each[name][figure] for each in rounds)
            cells.append(cell if name == "kairos" else f"{cell} (ratio {ratio:.2f})")
        print(f"{figure:28}", "; ".join(cells))


def chosen_tools(given: Mapping[str, Any]) -> dict[str, Tool]:
    chosen: dict[str, Tool] = {"kairos": tools.kairos}
    installer = given["installer"]
    if given["k3sup"]:
        chosen["k3sup"] = partial(tools.k3sup, program=given["k3sup"], installer=installer)
    if given["k3s_ansible"]:
        directory, program = given["k3s_ansible"]
        chosen["k3s-ansible"] = partial(tools.k3s_ansible, directory=directory, program=program, installer=installer)
    if len(chosen) > 1 and not installer:
        raise click.UsageError("k3sup and k3s-ansible need k3s' install.sh. Name it with --installer.")
    return chosen


@click.command()
@click.argument("release", type=_DIRECTORY)
@click.option("--installer", type=_FILE, help="k3s' install.sh.")
@click.option("--k3sup", type=_FILE, help="The program k3sup.")
@click.option(
    "--k3s-ansible", type=(_DIRECTORY, _FILE), help="A copy of k3s-ansible, and the program ansible-playbook."
)
@click.option("--task", "tasks", type=click.Choice(["kubectl", "apply", "reboot"]), multiple=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--machines", type=click.IntRange(2), default=3, show_default=True)
@click.option("--mbit", type=click.IntRange(0), default=0, help="What each machine can send. Default: no limit.")
@click.option("--verbose", is_flag=True, help="Print the tools' output, with times.")
def main(release: Path, tasks: Sequence[str], rounds: int, **given: Any) -> None:
    """Time the way from blank machines to a working cluster."""
    chosen = chosen_tools(given)
    archive = subprocess.check_output([ROOT / "run", "dist", "--archive", ARCH], text=True).removesuffix("\n")
    setup = Setup(
        release=release,
        version=K3sRelease.read(release).version,
        archive=Path(archive),
        machines=given["machines"],
        mbit=given["mbit"],
        is_verbose=given["verbose"],
    )
    results = []
    for number in range(rounds):
        result: dict[str, Figures] = {name: {} for name in chosen}
        for name in reversed(chosen) if number % 2 else chosen:
            result[name] = asyncio.run(run_trial(setup, name, chosen[name], tasks))
            shown = "; ".join(f"{figure}: {value:.3g}" for figure, value in result[name].items())
            click.echo(f"round {number + 1}, {name}: {shown}", err=True)
        results.append(result)
    print_summary(results)


if __name__ == "__main__":
    main()
