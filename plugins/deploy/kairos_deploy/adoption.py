"""One run of `kairos deploy --adopt`: survey, ask, install, elect, back up, and take over one machine at a time.

An agent leaves a k3s alone until its machine is taken over, so the election changes nothing. Each step starts from
what it finds on the machines, so a run resumes an interrupted one.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import confirm
from kairos_app.install.added_plugins import find_plugins
from kairos_core import KairosError
from kairos_deploy.adoption_plan import Survey, describe_plan, find_conflicts, in_order, role_of
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.deployed_files import DeployedFiles
from kairos_deploy.deployment import Options
from kairos_deploy.facts import Facts
from kairos_deploy.file_check import check_file
from kairos_deploy.hand_back import undo_adoption
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.machine import MAX_LINE, AgentStatus, Machine, on_each, raise_for
from kairos_deploy.masters import print_lines
from kairos_deploy.memory_cgroup import MemoryCgroups
from kairos_deploy.new_config import adoption_mark, new_config
from kairos_deploy.observation import Observation
from kairos_deploy.preflight import UNCHANGED, check_machines, examine_machines, find_seeds
from kairos_deploy.processes import ConnectionLostError, DeployError, interruptible
from kairos_deploy.readiness import POLL, wait_until_ready
from kairos_deploy.restic_supply import bring_restic
from kairos_deploy.role_file import ROLE_FILE, ROLE_PATH, role_until_adopted
from kairos_sdk.host.blocking import finish_in_thread

ELECTION_TIME = 180.0
"""Seconds in which the agents must find each other, and elect the servers as their masters."""

_EXPECTED = ("foreign-kubernetes", "service-overridden")
"""The doctor's findings that the adoption itself removes."""


class Adoption:
    """One run of `kairos deploy --adopt`, including the SSH logins. `scratch` is a private temporary directory."""

    def __init__(self, machines: Sequence[Machine], options: Options, scratch: Path) -> None:
        self._machines = list(machines)
        self._options = options
        self._kairos = KairosSupply(options.release, find_plugins(options.choices.without), scratch)
        self._surveys: dict[str, Survey] = {}

    async def run(self) -> None:
        """Take over the cluster. Raises KairosError."""
        options = self._options
        existing = ConfigFile.read(options.path)
        if existing:
            options.choices.check_against(existing)
            check_file(existing)
        else:
            options.choices.check()
        cgroups = MemoryCgroups(is_allowed=False, timeout=options.timeout)
        await check_machines(self._machines, "k3s", existing, cgroups, adopts=True)
        await self._kairos.prepare_for(self._machines)
        try:
            await self._survey(existing)
            config = None if options.dry_run else await self._prepare(existing)
        except KairosError, click.Abort:
            await self._discard(self._machines)
            raise
        if config is None:
            await self._discard(self._machines)
            click.echo("Nothing was changed. To adopt the cluster, run the command without --dry-run.")
            return
        bridge = Bridge(config)
        try:
            await self._adopt(config, bridge)
            await self._finish(config, bridge)
        finally:
            if bridge.is_new:
                await bridge.stop()

    def _in_state(self, *states: str) -> list[Machine]:
        return [machine for machine in self._machines if self._surveys[machine.name].state in states]

    async def _survey(self, existing: ConfigFile | None) -> None:
        """Read each machine's k3s, check the cluster as a whole, and print the plan. Raises DeployError."""
        is_resumed = any(machine.facts.has("service") for machine in self._machines)

        async def survey(machine: Machine) -> None:
            await self._kairos.upload(machine)
            await self._kairos.unpack(machine, ())
            report = await machine.ssh.step("survey_k3s", *(["--resumed"] if is_resumed else []))
            self._surveys[machine.name] = Survey.parse(Facts(report).get("result"))

        async def reach_servers(machine: Machine) -> None:
            for each in self._surveys.values():
                if each.is_server and not each.state:
                    await machine.ssh.step("reach_server", each.address, str(each.port))

        raise_for(await on_each(self._machines, survey), "nothing was changed, because Kairos cannot adopt:")
        order = in_order(self._surveys)
        self._machines.sort(key=lambda machine: order.index(machine.name))
        if conflicts := [*find_conflicts(self._surveys), *self._conflicts_with(existing)]:
            raise DeployError(printable(f"nothing was changed, because {'. Also, '.join(conflicts)}"[:MAX_LINE]))
        raise_for(await on_each(self._in_state(""), reach_servers), UNCHANGED)
        if self._in_state("", "taken"):
            print_lines(describe_plan(self._surveys))

    def _conflicts_with(self, existing: ConfigFile | None) -> list[str]:
        if existing and adoption_mark(self._surveys[self._machines[0].name].cluster) not in existing.text:
            return [f"{existing.path} belongs to another cluster. To give this one a name, add --cluster NAME"]
        is_finished = any(ROLE_PATH not in machine.facts.files for machine in self._in_state("confirmed"))
        if is_finished and (others := self._in_state("")):
            return [
                f"the cluster is adopted already, and {others[0].name} has joined it without Kairos. Remove that node "
                "and its k3s, and add the machine with kairos deploy"
            ]
        return []

    async def _prepare(self, existing: ConfigFile | None) -> ConfigFile:
        """Ask, create the cluster's file, and stage each machine's files. Raises KairosError."""
        if not self._in_state("taken", "confirmed"):
            with interruptible():
                confirm("Adopt this cluster?", yes=self._options.yes)
        config = existing or await self._create_config()
        untouched = self._in_state("")

        async def stage(machine: Machine) -> None:
            role = role_until_adopted(role_of(machine.name, self._surveys))
            await machine.stage_config({"kairos.yaml": config.text, ROLE_FILE: role})

        errors = await on_each(untouched, stage) or await examine_machines(
            untouched, untouched, open_firewall=self._options.open_firewall, expected=_EXPECTED
        )
        if errors and not existing:
            config.path.unlink()
        raise_for(errors, UNCHANGED)
        return config

    async def _create_config(self) -> ConfigFile:
        first = self._surveys[self._machines[0].name]
        choices = replace(
            self._options.choices,
            nodes=len(self._machines),
            masters=sum(each.is_server for each in self._surveys.values()),
            engine="k3s",
            k3s_version=first.version,
            adopted=first.cluster,
        )
        routes = [route for machine in self._machines for route in machine.facts.routes]
        seeds = await find_seeds(self._machines)
        has_release = self._options.release is not None
        config = await finish_in_thread(new_config, self._options.path, choices, seeds, routes, has_release=has_release)
        await finish_in_thread(config.save)
        click.echo(f"Wrote {config.path}. You need this file to reach the cluster and to add machines.")
        return config

    async def _adopt(self, config: ConfigFile, bridge: Bridge) -> None:
        """Take over the machines that are left. Raises DeployError, after undoing everything if that is possible."""
        await self._discard(self._in_state("taken", "confirmed"))
        if not (remaining := self._in_state("", "taken")):
            return
        try:
            await self._install(config)
            await bridge.start()
            await self._wait_for_roles()
            if (first := self._machines[0]) in self._in_state(""):
                first.say("backing up the cluster")
                first.say(f"the backup is in {await first.adoption_step('back-up')}")
            await self._wait_until_ready(self._in_state("confirmed"), bridge)
            for machine in remaining:
                await self._take_over(machine, bridge)
        except KairosError as error:
            if isinstance(error, ConnectionLostError) or await on_each(self._machines, Machine.refresh_status):
                raise DeployError(
                    f"the adoption is not finished: {error}\nWhen all machines answer, run the same command again. To "
                    "give up, use --hand-back in place of --adopt."
                ) from None
            click.echo("The adoption has failed. Giving each machine its own files again.", err=True)
            await undo_adoption(self._machines, config, error)

    async def _install(self, config: ConfigFile) -> None:
        async def install(machine: Machine) -> None:
            if machine in self._in_state(""):
                await machine.commit()
                DeployedFiles(config.path).record({machine.name: config.text})
            else:
                await machine.ssh.step("start")

        raise_for(await on_each(self._machines, install), "Kairos could not be started on:")

    async def _wait_for_roles(self) -> None:
        """Wait until the election has confirmed every machine. A server that became a worker would lose its data."""
        deadline = time.monotonic() + ELECTION_TIME

        async def check(machine: Machine) -> None:
            await machine.refresh_status()
            status = machine.status
            if status.role != role_of(machine.name, self._surveys) or not status.cluster_id:
                raise DeployError(
                    f"{status}. Allow TCP and UDP port 7373 between the machines. For details: {machine.doctor_command}"
                )

        click.echo("Waiting for the agents to find each other.")
        while errors := await on_each(self._machines, check):
            if time.monotonic() > deadline or any(isinstance(each, ConnectionLostError) for each in errors.values()):
                raise_for(errors, "the election has not confirmed:")
            await asyncio.sleep(POLL)

    async def _take_over(self, machine: Machine, bridge: Bridge) -> None:
        async def take_over(machine: Machine) -> None:
            await machine.ssh.step("take_over_k3s")

        machine.say("restarting k3s")
        raise_for(await on_each([machine], take_over), "Kairos cannot take over:")
        deadline = time.monotonic() + self._options.timeout
        await self._wait_until_ready([machine], bridge)
        while await machine.adoption_step("confirm") is not True:  # the agent may have seen the old process
            if time.monotonic() > deadline:
                raise DeployError(f"k3s has not restarted on {machine.name}. For details: {machine.doctor_command}")
            await asyncio.sleep(POLL)
            await self._wait_until_ready([machine], bridge)

    async def _wait_until_ready(self, machines: Sequence[Machine], bridge: Bridge) -> None:
        for machine in machines:
            machine.status = AgentStatus()
        # The cluster's worst problem is that the next machines are not adopted yet.
        outcome = "k3s is not ready under Kairos on:"
        await wait_until_ready(machines, bridge, self._options.timeout, outcome=outcome, quotes_cluster=False)

    async def _finish(self, config: ConfigFile, bridge: Bridge) -> None:
        """Remove the roles, which would keep the machines from getting others later. Nothing is undone from here on."""

        async def remove_role(machine: Machine) -> None:
            temporary = role_until_adopted(role_of(machine.name, self._surveys))
            if machine in self._in_state("", "taken") or machine.facts.files.get(ROLE_PATH) == temporary:
                machine.say("restarting the agent without its temporary role")
                await machine.ssh.step("set_role", ROLE_PATH, "")

        await bridge.start()
        # A worker whose agent starts while that of the first master is away would join another, and restart k3s.
        servers = [machine for machine in self._machines if self._surveys[machine.name].is_server]
        workers = [machine for machine in self._machines if machine not in servers]
        for group in filter(None, (servers, workers)):
            raise_for(await on_each(group, remove_role), "run the command again, because it has not finished on:")
            await self._wait_until_ready(group, bridge)
        config.mark_deployed()
        await bring_restic(self._machines, config, always=False, source=self._options.choices.source)
        await Observation(self._machines, bridge).wait(self._options.timeout)
        click.echo(
            "\nThe cluster is adopted, and Kairos backs up its objects and volumes. Your kubeconfig works as before."
        )
        doctor = self._machines[0].doctor_command
        click.echo(f"p2p.vpn.firewall needs nodes in the VPN, so keep your own firewall. To check it: {doctor}")

    async def _discard(self, machines: Sequence[Machine]) -> None:
        await on_each(machines, lambda machine: machine.ssh.step("discard"))
