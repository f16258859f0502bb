"""The command `kairos demo`: runs a whole cluster on this machine, to explore and to measure."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import sys
from collections.abc import Coroutine
from typing import Any

import click

from kairos_app.cli.output import print_table
from kairos_app.cli.progress import duration_option
from kairos_app.cli.sudo import shell_program
from kairos_core.errors import ConfigError
from kairos_testing.agents import Network
from kairos_testing.demo import DemoEngine, DemoOptions, DemoResult, Progress, choose_engine, run_demo
from kairos_testing.demo.access import enter_command, open_access
from kairos_testing.lab import Lab

_STAGE_TEXTS = {
    "running": "all agents run",
    "discovered": "every node sees every other",
    "roles": "every node has a role",
    "vpn": "every pair pings over the VPN",
    "names": "every node knows every other as NAME.kairos",
    "engine": "Kubernetes is ready on every node",
    "kubeconfig": "a laptop has fetched the kubeconfig",
    "workload": "a pod on every node answers all others",
}
_FAKE_IS_READY = "the fake Kubernetes is ready on every node"
_TIMEOUTS = {False: 90.0, True: 300.0}
"""The default of --timeout, by whether the engine is real."""

_NEXT = """
Next:
  Keep a cluster running, to explore it:   {demo} --keep
  Save the times and secret kubeconfig:    {demo} --json demo.json
  Set up your own machines, over SSH:      {kairos} deploy USER@HOST...
  List the everyday commands:              {kairos} --help"""

_ROUTERS = {
    "home": "a typical NAT router",
    "shop": "a typical NAT router",
    "office": "a router that blocks UDP",
    "carrier": "a symmetric NAT, as in mobile networks",
    "punched": "a direct path through both routers (UDP hole punching)",
}

_KEPT = """
Dashboard: {link}
In another terminal, open a shell on a machine ({machines}):
  {demo} --enter laptop
On the laptop, try: kubectl get nodes; kairos status; kairos role list. On a node: kairos doctor
The cluster runs until you press Enter."""


@click.command()
@click.option("--nodes", default=3, show_default=True, type=click.IntRange(1, 100), help="Machines to start.")
@click.option(
    "--sites",
    type=click.IntRange(2, 20),
    help="Instead of --nodes: the number of sites, each with two machines behind a router. Needs root.",
)
@click.option(
    "--engine",
    default="auto",
    show_default=True,
    type=click.Choice(["auto", "k3s", "kubeadm", "fake"]),
    help="The Kubernetes to run. auto: a k3s on the PATH, else upstream Kubernetes (kubeadm), else the fake.",
)
@click.option("--ha", default=0, type=click.IntRange(0, 99), help="Number of additional masters.")
@click.option(
    "--json",
    "file",
    type=click.File("w", lazy=False),
    help="Write the measurements and the kubeconfig here (- for standard output).",
)
@click.option("--keep", is_flag=True, help="Leave the cluster running until Enter is pressed.")
@duration_option("--timeout", help="How long the cluster may take.  [default: 5m; with the fake: 90s]")
@click.option("--enter", metavar="MACHINE", help="Open a shell, or run COMMAND, on a machine of a demo with --keep.")
@click.argument("command", nargs=-1, metavar="[-- COMMAND]")
def demo(  # noqa: PLR0913, PLR0917 - one for each option
    nodes: int,
    sites: int | None,
    engine: str,
    ha: int,
    file: Any,
    keep: bool,
    timeout: float | None,
    enter: str | None,
    command: tuple[str, ...],
) -> None:
    """Run a demo cluster in namespaces on this machine.

    Starts real agents in Linux namespaces that share only a new token, and shows how they find each other, elect a
    master, connect, start Kubernetes and run pods. Needs kairos-testing. A real Kubernetes needs root, and is
    downloaded once into ~/.cache/kairos. Everything else is removed at the end.
    """
    if shutil.which("nft") is None:  # on Debian, only root has these directories on the PATH
        os.environ["PATH"] = os.pathsep.join([*os.get_exec_path(), "/usr/sbin", "/sbin"])
    if enter is not None:
        line = enter_command(enter, command)
        os.execvp(line[0], line)
    if command:
        raise click.UsageError(f"unexpected argument {command[0]!r}: only --enter takes a COMMAND.")
    nodes = 2 * sites if sites else nodes
    if ha >= nodes:
        raise ConfigError(f"--ha {ha} needs at least {ha + 1} nodes, not {nodes}. Raise --nodes.")

    chosen = _choose(engine, ha + 1, nodes - ha - 1)

    async def present(lab: Lab, result: DemoResult) -> None:
        if file is None or file.name != "<stdout>":  # with `--json -`, print only the JSON
            _print_result(result, chosen.name if chosen.is_real else "fake")
        if file is not None:
            json.dump(result.document(), file, indent=2)
            file.write("\n")
            file.flush()
        if keep:
            await _keep(lab, result)
        elif file is None:
            click.echo(_NEXT.format(demo=_demo_command(), kairos=shell_program()))

    network = Network.new(minimum_nodes=nodes, ha_masters=ha, operator=True)
    options = DemoOptions(network, nodes, timeout or _TIMEOUTS[chosen.is_real], sites=sites or 0, engine=chosen)
    _run(run_demo(options, _Screen(is_real=chosen.is_real).show, present))


def _demo_command() -> str:
    """Return `kairos demo` as the user must type it to get the privileges of this run."""
    has_used_sudo = os.geteuid() == 0 and "SUDO_USER" in os.environ
    return f"{shell_program(with_sudo=has_used_sudo)} demo"


def _choose(name: str, masters: int, workers: int) -> DemoEngine:
    """Choose and download the engine, and print which one runs. Raises LabError."""
    for number in (signal.SIGINT, signal.SIGTERM):  # unwind, so that a partial download is removed
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    bar = _DownloadBar()
    reasons: list[str] = []
    try:
        engine = choose_engine(name, masters, workers, bar.show, reasons.append)
    finally:
        bar.clear()
    if reasons:
        click.echo(f"Using a fake Kubernetes, because a real one cannot run on this machine: {reasons[0]}", err=True)
    else:
        noun = "nodes" if masters + workers > 1 else "node"
        click.echo(f"Starting {masters + workers} {noun} with {engine.title}", err=True)
    return engine


class _DownloadBar:
    """Shows download progress on standard error: a bar on a terminal, otherwise a single line."""

    WIDTH = 30

    def __init__(self) -> None:
        self._is_live = sys.stderr.isatty()
        self._line: str | None = None

    def show(self, done: int, total: int) -> None:
        if self._line is None:
            click.echo("Downloading Kubernetes into the cache (first run only)", err=True)
        bar = "#" * (self.WIDTH * done // total) if total else ""
        size = total >> 20 if total else "?"
        line = f"[{bar:.<{self.WIDTH}}] {done >> 20} of {size} MiB"
        if self._is_live and line != self._line:
            click.echo(f"\r\x1b[K{line}", nl=False, err=True)
        self._line = line

    def clear(self) -> None:
        if self._is_live and self._line:
            click.echo("\r\x1b[K", nl=False, err=True)


def _run(work: Coroutine[Any, Any, object]) -> None:
    """Run a coroutine to completion. SIGTERM and Ctrl-C cancel it, so that it can remove the lab.

    SIGINT needs its own handler too: a process that is started in the background may inherit it as ignored.
    """
    received: list[signal.Signals] = []

    async def main() -> None:
        task = asyncio.ensure_future(work)

        def stop(number: signal.Signals) -> None:
            received.append(number)
            task.cancel()

        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stop, number)
        await task

    try:
        asyncio.run(main())
    except asyncio.CancelledError:
        raise click.exceptions.Exit(128 + (received or [signal.SIGTERM])[0]) from None


class _Screen:
    """Prints one line per stage to standard error: live on a terminal, otherwise when the stage is done."""

    def __init__(self, *, is_real: bool) -> None:
        self._texts = _STAGE_TEXTS if is_real else _STAGE_TEXTS | {"engine": _FAKE_IS_READY}
        self._is_live = sys.stderr.isatty()
        self._stages: dict[str, str] = {}
        self._done: set[str] = set()

    def show(self, progress: Progress) -> None:
        if progress.stage in self._done:
            return
        line = f"{progress.seconds:6.1f} s  {self._texts[progress.stage]}"
        if progress.done == progress.total:
            self._done.add(progress.stage)
            self._print(line)
        elif self._is_live:
            self._stages[progress.stage] = f"{progress.stage} {progress.done}/{progress.total}"
            going = ", ".join(text for stage, text in self._stages.items() if stage not in self._done)
            click.echo(f"\r\x1b[K{progress.seconds:6.1f} s  … {going}", nl=False, err=True)

    def _print(self, line: str) -> None:
        click.echo(f"\r\x1b[K{line}" if self._is_live else line, err=True)


def _print_result(result: DemoResult, engine: str) -> None:
    click.echo()
    rows = [(n.name, n.role, n.vpn_ip, "ready" if n.ready else "not ready") for n in result.nodes]
    print_table(("NODE", "ROLE", "ADDRESS", f"ENGINE ({engine})"), rows)
    click.echo()
    names = [node.name for node in result.nodes]
    print_table(("PING (ms)", *names), [(one, *(_cell(result, one, other) for other in names)) for one in names])
    if result.ways:
        click.echo()
        ways = [(one, *(_way(result, one, other) for other in names)) for one in names]
        print_table(("VPN", *names), ways)
        click.echo()
        shown = {name.partition("-")[0] for name in names} | set(result.ways.values())
        click.echo("\n".join(f"{word:8} {meaning}" for word, meaning in _ROUTERS.items() if word in shown))
    if answers := result.workload:
        click.echo()
        extras = {title: each for title, each in (("SERVICE", answers.service), ("DNS", answers.dns)) if each}
        reached = {one: [answers.pods[one, to] for to in names] + [e[one] for e in extras.values()] for one in names}
        cells = [(one, *("ok" if ok else "failed" for ok in row)) for one, row in reached.items()]
        print_table(("HTTP FROM POD", *names, *extras), cells)
    click.echo()
    click.echo("  ".join(f"{stage} {seconds:.1f} s" for stage, seconds in result.seconds.items()))


def _way(result: DemoResult, one: str, other: str) -> str:
    """Describe the VPN path between two machines. The relay's name is omitted, since the demo has only one."""
    return result.ways.get((one, other), "-").removesuffix(" p2p.relays")


def _cell(result: DemoResult, one: str, other: str) -> str:
    if one == other:
        return "-"
    time = result.pings.get((one, other))
    return "lost" if time is None else f"{time:.2f}"


async def _keep(lab: Lab, result: DemoResult) -> None:
    """Print how to reach the demo cluster, and keep it running until the user ends the demo."""
    machines = ", ".join(["laptop", *(node.name for node in result.nodes)])
    async with open_access(lab) as link:
        # As for `kairos bridge`, the API token is shown only on a terminal, so that it gets into no log.
        shown = link if sys.stderr.isatty() else link.partition("#")[0]
        click.echo(_KEPT.format(link=shown, machines=machines, demo=_demo_command()), err=True)
        await _wait_for_enter()


async def _wait_for_enter() -> None:
    """Wait for a line on standard input. No thread is used, so that Ctrl-C ends the wait immediately."""
    loop = asyncio.get_running_loop()
    pressed = asyncio.Event()
    try:
        loop.add_reader(sys.stdin, pressed.set)
    except PermissionError:
        click.echo("Standard input is a file, not a terminal. Stop the demo with Ctrl-C or SIGTERM.", err=True)
    await pressed.wait()
    loop.remove_reader(sys.stdin)
