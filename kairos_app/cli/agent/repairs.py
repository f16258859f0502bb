"""Offers the repairs of `kairos install` on a terminal: it opens the firewall, and turns on a Pi's memory cgroup."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from kairos_app.cli.progress import ask
from kairos_app.install import firewall_repair
from kairos_app.install.boot_line import WORD
from kairos_app.install.boot_partition import BootChange, BootFileError, plan_change, write_change
from kairos_app.install.machine_steps import Report, StepResult, run_here
from kairos_core.errors import ServiceError
from kairos_core.model import Finding

_CGROUP = "cgroup-controller-missing"


class Repairs:
    """The repairs for a machine's obstacles. In `obstacles`, a Raspberry Pi's remedy names the file that it boots."""

    def __init__(self, obstacles: Sequence[Finding], state: Path) -> None:
        self.needs_reboot = False
        self._state = state
        self._boot_change: BootChange | None = None
        self._opened: list[Finding] = []
        self.obstacles = [self._plan_cgroup(each) if each.code == _CGROUP else each for each in obstacles]

    def offer_firewall(self) -> bool:
        """Open the firewall if the user agrees, and return True if commands have run. Raises ServiceError.

        The user must have seen the obstacles, which have these commands.
        """
        closed = list(filter(firewall_repair.is_closed_firewall, self.obstacles))
        if not closed or not ask(f"The firewall blocks the cluster. {firewall_repair.QUESTION}"):
            return False
        for each in closed:
            try:
                run_here("open_firewall", each.remedy)
            except ServiceError as error:
                raise ServiceError(f"cannot open the firewall, so the agent was not installed: {error}") from None
            if firewall_repair.has_temporary_rules(each):
                click.echo(f"Warning: {firewall_repair.TEMPORARY}", err=True)
        self._opened = closed
        return True

    def confirm_firewall(self, found: Sequence[Finding]) -> None:
        """Update `obstacles` with what a new check has `found`, and print whether the firewall is open."""
        closed = list(filter(firewall_repair.is_closed_firewall, found))
        self.obstacles = [*(each for each in self.obstacles if each not in self._opened), *closed]
        for each in closed:
            click.echo(f"Warning: even with these commands, {each.message}. Check the firewall's rules.", err=True)
        if not closed:
            click.echo("opened the firewall")

    def offer_cgroup(self) -> None:
        """Edit the kernel's command line if the user agrees, and set `needs_reboot`. Raises ServiceError."""
        change = self._boot_change
        if change is None or not ask("Turn on the memory cgroup, and reboot this machine now?"):
            return
        if copy := asyncio.run(write_change(_step, change)):
            click.echo(f"added {WORD} to {change.path}; the old file is {copy}")
        for each in filter(firewall_repair.has_temporary_rules, self._opened):
            firewall_repair.repeat_after_reboot(each, self._state)
        self.obstacles = [each for each in self.obstacles if each.code != _CGROUP]
        self.needs_reboot = True

    def _plan_cgroup(self, problem: Finding) -> Finding:
        try:
            self._boot_change = asyncio.run(plan_change(_step, StepResult(run_here("inspect_boot"))))
        except BootFileError as error:
            return replace(problem, remedy=str(error))
        except ServiceError:  # the general remedy still holds
            return problem
        return replace(problem, remedy=str(self._boot_change)) if self._boot_change else problem


def reboot() -> None:
    """Begin to reboot this machine. Raises ServiceError."""
    click.echo("Rebooting. The agent then starts by itself.")
    if refusal := StepResult(run_here("reboot_machine")).get("refusal"):
        raise ServiceError(f"cannot reboot: {refusal.strip()} Reboot the machine yourself; the agent then starts.")


async def _step(*call: str) -> Report:
    return await asyncio.to_thread(run_here, *call)
