"""Measures the machines, chooses the masters of a new cluster, and names its spares."""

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
from kairos_deploy.election import Election
from kairos_deploy.facts import CONFIG, Facts
from kairos_deploy.hardware import find_obstacle, parse_hardware
from kairos_deploy.machine import MAX_LINE, Machine, on_each
from kairos_deploy.master_plan import (
    MAX_SPARES,
    RECOMMENDED,
    Candidate,
    describe_best,
    describe_plan,
    explain_one_master,
    explain_others,
    fitting,
    ranked,
)
from kairos_deploy.own_settings import OwnSettings
from kairos_deploy.preflight import is_installed
from kairos_deploy.processes import DeployError, interruptible, run_kairos
from kairos_deploy.role_file import ANY_ROLE, ROLE_FILE, ROLE_PATH, WORKER, has_stale_role, has_temporary_role
from kairos_sdk.engine.minimums import shortfall

MEASURE_TIMEOUT = 20.0
"""Seconds for the step `measure`. It takes at most four, unless the disk hangs."""

_FAR_APART = (
    "These machines are not in one local network. If they are at different places, choose one master, or first set "
    "p2p.site on each: etcd needs a round trip of less than 50 ms."
)


class Masters:
    """The choice of masters in one deployment. `is_automatic` is True for `--masters auto`."""

    def __init__(self, machines: Sequence[Machine], *, is_automatic: bool) -> None:
        self.measured: dict[Machine, Candidate] = {}
        self.is_settled = False  # the number of masters was chosen or explained, so no advice follows
        self.election = Election(machines)
        self._machines = machines
        self._engine = ""
        self._is_automatic = is_automatic
        self._is_planned = False
        self._workers: list[Machine] = []
        self._possible_masters: list[Machine] = []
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
        self._adopt_plan(RECOMMENDED, has_spares=True)
        return RECOMMENDED

    async def plan(self, config: ConfigFile) -> None:
        """Before a cluster forms, keep unfit and weaker machines out of the election for its masters."""
        if self._is_planned:
            return
        masters = config.summary.masters
        settings = [_settings_of(machine, config) for machine in self._machines]
        runs_etcd = masters > 1 and not any(each.has_external_database for each in settings)
        if runs_etcd and masters == 2:
            click.echo(f"Warning: {config.path} has two masters, which stop if either one fails. Use three.", err=True)
        if any(each.chooses_masters for each in settings):
            self._possible_masters = [each for each in self._machines if _settings_of(each, config).chooses_masters]
            return
        candidates = await self.measure(self._machines, config.summary.engine, config)
        if runs_etcd and len(fitting(candidates)) >= masters:
            self._print_plan(masters, has_spares=self._is_automatic, err=False)
            self._adopt_plan(masters, has_spares=self._is_automatic)
            return
        if runs_etcd and (reasons := list(explain_others(candidates, fitting(candidates)))):
            print_lines(
                [f"Warning: etcd may be unstable with {masters} masters on these machines:", *reasons], err=True
            )
        allowed = [each for each in self._machines if _settings_of(each, config).may_be_master(self._engine)]
        self._possible_masters = allowed
        has_own_count = any(_settings_of(machine, None).counts_masters for machine in self._machines)
        has_several_sites = len({self.measured[machine].site for machine in allowed}) > 1
        if has_own_count or (masters > 1 and has_several_sites):  # the election keeps the masters at one site
            return
        chosen = self._prefer(allowed, masters)
        if self.election.excluded:
            print_lines([describe_best(chosen, masters)])

    def warn_of_small_machines(self, config: ConfigFile) -> None:
        """Print a warning for each new machine that has less than the engine's minimum for its role."""
        for machine in self._machines:
            if is_installed(machine) or machine not in self.measured or _settings_of(machine, config).role == "none":
                continue
            as_master = machine in self._possible_masters and machine not in self.election.excluded
            if lack := shortfall(self.measured[machine].hardware, self._engine, as_master=as_master):
                print_lines([f"Warning: {machine.name} may be too small: {lack}."], err=True)

    async def measure(self, machines: Sequence[Machine], engine: str, config: ConfigFile | None) -> list[Candidate]:
        """Measure the machines that were not measured yet. A failure makes a machine unfit, and is not an error."""
        self._engine = engine

        async def measure_one(machine: Machine) -> None:
            settings = _settings_of(machine, config)
            directory = settings.etcd_directory(engine)
            report = Facts([])
            with suppress(DeployError):
                report = Facts(await machine.ssh.step("measure", directory, timeout=MEASURE_TIMEOUT))
            obstacle = find_obstacle(report)
            if settings.role in ("worker", "none"):
                obstacle = obstacle or f"its p2p.role is {settings.role}"
            self.measured[machine] = Candidate(
                name=machine.name, site=settings.site, obstacle=obstacle, hardware=parse_hardware(report)
            )

        await on_each([machine for machine in machines if machine not in self.measured], measure_one)
        return [self.measured[machine] for machine in machines]

    def files_for(self, machine: Machine) -> dict[str, str]:
        """Return the configuration files, by name, that give a machine its role."""
        if machine in self._workers and not _settings_of(machine, None).role:
            return {ROLE_FILE: WORKER}
        return self.election.files_for(machine) or ({ROLE_FILE: ANY_ROLE} if has_stale_role(machine) else {})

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
        print_lines(describe_plan(self._candidates(), masters, has_spares=has_spares, engine=self._engine), err=err)
        chosen = self._chosen()
        if not self.measured[chosen[0]].site and not share_a_network(chosen):
            click.echo(_FAR_APART, err=err)

    def _adopt_plan(self, masters: int, *, has_spares: bool) -> None:
        chosen = self._chosen()
        self._is_planned = True
        self._workers = [machine for machine in self._machines if machine not in chosen]
        self._possible_masters = chosen
        self._prefer(chosen, masters)
        if has_spares:
            order = ranked([self.measured[machine] for machine in chosen], self._engine)
            self._possible_spares = sorted(chosen, key=lambda machine: order.index(self.measured[machine]))

    def _prefer(self, machines: Sequence[Machine], masters: int) -> list[Candidate]:
        return self.election.prefer({machine: self.measured[machine] for machine in machines}, masters, self._engine)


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


def _settings_of(machine: Machine, config: ConfigFile | None) -> OwnSettings:
    """Return the settings that a machine will have, before `files_for` adds to them."""
    files = machine.facts.files
    if has_stale_role(machine) or has_temporary_role(machine):
        del files[ROLE_PATH]
    files[CONFIG] = config.text if config else ""
    # The other directories are read later, in the order in which the machine lists them.
    own = sorted(path for path in files if path.startswith("/etc/kairos/"))
    return OwnSettings.parse([files[path] for path in (*own, *(path for path in files if path not in own))])
