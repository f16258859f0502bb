"""Measures the machines, recommends three masters for a new cluster, and names its spares."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import ask
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG, Facts
from kairos_deploy.hardware import find_obstacle
from kairos_deploy.machine import MAX_LINE, Machine, on_each
from kairos_deploy.master_plan import (
    MAX_SPARES,
    RECOMMENDED,
    Candidate,
    describe_plan,
    explain_one_master,
    explain_others,
    fitting,
)
from kairos_deploy.own_settings import OwnSettings
from kairos_deploy.processes import DeployError, interruptible, run_kairos

MEASURE_TIMEOUT = 20.0
"""Seconds for the step `measure`. It takes at most four, unless the disk hangs."""

ROLE_FILE = "kairos_role.yaml"

_WORKER = """\
# Written by kairos deploy, which found better machines for the masters.
# To let this machine become a master or a spare, delete this file, and restart the service kairos.
p2p:
  role: worker
"""
_ANY_ROLE = "# Written by kairos deploy. The role from an earlier cluster does not apply to this one.\np2p: {}\n"

_FAR_APART = (
    "These machines are not in one local network. If they are at different places, choose one master, or first set "
    "p2p.site on each: etcd needs a round trip of less than 50 ms."
)


class Masters:
    """The choice of masters in one deployment. `is_automatic` is True for `--masters auto`."""

    def __init__(self, machines: Sequence[Machine], *, is_automatic: bool) -> None:
        self.measured: dict[Machine, Candidate] = {}
        self.is_settled = False  # the number of masters was chosen or explained, so no advice follows
        self._machines = machines
        self._is_automatic = is_automatic
        self._is_planned = False
        self._workers: list[Machine] = []
        self._possible_spares: list[Machine] = []

    async def recommend(self, engine: str, nodes: int, *, may_ask: bool) -> int:
        """Return the number of masters for a new cluster that starts with this many nodes, and print the reason."""
        self.is_settled = True
        settings = [_settings_of(machine, None) for machine in self._machines]
        if any(each.chooses_masters or each.counts_masters for each in settings):
            click.echo("The machines' own files choose the masters, with p2p.role or p2p.auto.")
            return 1
        candidates = await self.measure(self._machines, engine, None)
        if len(fitting(candidates)) < RECOMMENDED:
            print_lines(explain_one_master(candidates))
            return 1
        if nodes < RECOMMENDED:
            click.echo(f"One master, because of --nodes {nodes}.")
            return 1
        if not (self._is_automatic or (may_ask and sys.stdin.isatty() and sys.stderr.isatty())):
            self.is_settled = False
            click.echo("Note: one master, although three would fit. To get them in a new cluster, add --masters auto.")
            return 1
        # A question must not appear without its plan, even if standard output goes to a file.
        self._print_plan(RECOMMENDED, has_spares=True, err=not self._is_automatic)
        with interruptible():
            if not (self._is_automatic or ask("Use three masters, to survive the loss of one?", default=True)):
                return 1
        self._adopt_plan(has_spares=True)
        return RECOMMENDED

    async def plan(self, config: ConfigFile) -> None:
        """Before a cluster forms, keep unfit machines out of the election for its masters, or warn of them."""
        masters = config.summary.masters
        settings = [_settings_of(machine, config) for machine in self._machines]
        if self._is_planned or masters == 1 or any(each.has_external_database for each in settings):
            return
        if masters == 2:
            click.echo(f"Warning: {config.path} has two masters, which stop if either one fails. Use three.", err=True)
        if any(each.chooses_masters for each in settings):
            return
        candidates = await self.measure(self._machines, config.summary.engine, config)
        if len(fitting(candidates)) >= masters:
            self._print_plan(masters, has_spares=self._is_automatic, err=False)
            self._adopt_plan(has_spares=self._is_automatic)
        elif reasons := list(explain_others(candidates, fitting(candidates))):
            print_lines(
                [f"Warning: etcd may be unstable with {masters} masters on these machines:", *reasons], err=True
            )

    async def measure(self, machines: Sequence[Machine], engine: str, config: ConfigFile | None) -> list[Candidate]:
        """Measure the machines that were not measured yet. A failure makes a machine unfit, and is not an error."""

        async def measure_one(machine: Machine) -> None:
            settings = _settings_of(machine, config)
            directory = settings.etcd_directory(engine)
            report = Facts([])
            with suppress(DeployError):
                report = Facts(await machine.ssh.step("measure", directory, timeout=MEASURE_TIMEOUT))
            obstacle = find_obstacle(report)
            if settings.role in ("worker", "none"):
                obstacle = obstacle or f"its p2p.role is {settings.role}"
            self.measured[machine] = Candidate(name=machine.name, site=settings.site, obstacle=obstacle)

        await on_each([machine for machine in machines if machine not in self.measured], measure_one)
        return [self.measured[machine] for machine in machines]

    def files_for(self, machine: Machine) -> dict[str, str]:
        """Return the configuration files, by name, that give a machine its role."""
        if machine in self._workers and not _settings_of(machine, None).role:
            return {ROLE_FILE: _WORKER}
        return {ROLE_FILE: _ANY_ROLE} if _has_stale_role(machine) else {}

    async def name_spares(self, bridge: Bridge) -> None:
        """Authorize the spares of the plan, once the machines are ready. A failure is only printed."""
        for machine in [each for each in self._possible_spares if each.status.role == "worker"][:MAX_SPARES]:
            try:
                await run_kairos("role", "spare", f"--api={bridge.api}", "--", machine.status.peer)
            except DeployError as error:
                later = bridge.shell_command(f"role spare {machine.status.peer[-8:]}")
                machine.say(f"warning: it is not a spare ({error}). To try again: {later}")
            else:
                machine.say("is a spare: it may replace a lost master")

    def _candidates(self) -> list[Candidate]:
        return [self.measured[machine] for machine in self._machines]

    def _chosen(self) -> list[Machine]:
        names = {each.name for each in fitting(self._candidates())}
        return [machine for machine in self._machines if machine.name in names]

    def _print_plan(self, masters: int, *, has_spares: bool, err: bool) -> None:
        print_lines(describe_plan(self._candidates(), masters, has_spares=has_spares), err=err)
        chosen = self._chosen()
        if not self.measured[chosen[0]].site and not share_a_network(chosen):
            click.echo(_FAR_APART, err=err)

    def _adopt_plan(self, *, has_spares: bool) -> None:
        chosen = self._chosen()
        self._is_planned = True
        self._workers = [machine for machine in self._machines if machine not in chosen]
        self._possible_spares = chosen if has_spares else []


def print_lines(lines: Iterable[str], *, err: bool = False) -> None:
    """Print lines that may contain a machine's text."""
    for line in lines:
        click.echo(printable(line[:MAX_LINE]), err=err)


def share_a_network(machines: Sequence[Machine]) -> bool:
    """Return False if a machine has only its default route to the IPv4 address of the first one."""
    try:
        first = IPv4Address(machines[0].ssh.server_address)
    except ValueError:
        return True
    return first.is_loopback or all(any(first in route for route in each.facts.routes) for each in machines[1:])


def _has_stale_role(machine: Machine) -> bool:
    """Return True if an erased machine still has its role: `kairos uninstall --purge` keeps /etc/kairos."""
    facts = machine.facts
    is_blank = not (facts.has("service") or facts.all("election"))
    return is_blank and facts.files.get(f"/etc/kairos/{ROLE_FILE}") == _WORKER


def _settings_of(machine: Machine, config: ConfigFile | None) -> OwnSettings:
    """Return the settings that a machine will have, before `files_for` adds to them."""
    files = machine.facts.files
    if _has_stale_role(machine):
        del files[f"/etc/kairos/{ROLE_FILE}"]
    files[CONFIG] = config.text if config else ""
    # The other directories are read later, in the order in which the machine lists them.
    own = sorted(path for path in files if path.startswith("/etc/kairos/"))
    return OwnSettings.parse([files[path] for path in (*own, *(path for path in files if path not in own))])
