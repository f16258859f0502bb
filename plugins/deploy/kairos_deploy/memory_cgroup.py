"""Offers to turn on the memory cgroup of Raspberry Pis, reboots them, and checks the result."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from functools import partial

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import ask
from kairos_app.install.boot_line import WORD
from kairos_app.install.boot_partition import BootChange, BootFileError, no_effect, plan_change, write_change
from kairos_core import KairosError
from kairos_deploy.facts import Facts
from kairos_deploy.machine import MAX_LINE, STATUS_TIMEOUT, Machine, on_each
from kairos_deploy.processes import DeployError, interruptible
from kairos_deploy.ssh import PromptNeededError

CGROUP_OFF = "its memory cgroup is off, and Kubernetes needs it."

REBOOT_TIMEOUT = 600.0
"""Seconds for a reboot, at most. A Raspberry Pi needs about one minute, and more if it checks a slow SD card."""

POLL = 7.0
"""Seconds between two logins. `ufw limit ssh` blocks an address for as long as it connects six times in 30 seconds."""


class MemoryCgroups:
    """The machines of one deployment whose memory cgroup is off, but can be turned on."""

    def __init__(self, *, is_allowed: bool, timeout: float) -> None:
        self.pending: dict[Machine, BootChange] = {}
        self.has_changed_machines = False
        self._is_allowed = is_allowed
        self._timeout = min(timeout, REBOOT_TIMEOUT)
        self._copies: dict[Machine, str] = {}
        self._terminal = asyncio.Lock()

    async def plan(self, machine: Machine) -> None:
        """Add a machine to `pending` if it is such a machine. Raises DeployError if it is, but cannot be changed."""
        if machine.status.is_ready:
            return
        try:
            change = await plan_change(partial(machine.ssh.step, timeout=STATUS_TIMEOUT), machine.facts)
        except BootFileError as error:
            raise DeployError(f"{CGROUP_OFF} {error}") from None
        if change is None:
            return
        if machine.is_local:
            raise DeployError(f"{CGROUP_OFF} This command runs on that machine, and cannot reboot it. Please {change}.")
        if not (self._is_allowed or sys.stdin.isatty()):
            raise _not_allowed(change)
        self.pending[machine] = change

    def ask(self) -> dict[Machine, KairosError]:
        """Ask for the user's consent, unless it was given. Return an error for each pending machine if it is denied."""
        if self._is_allowed or not self.pending:
            return {}
        for machine, change in self.pending.items():
            click.echo(printable(f"{machine.name}: {CGROUP_OFF} To turn it on: {change}."[:MAX_LINE]), err=True)
        with interruptible():
            if ask("Turn on the memory cgroup, and reboot these machines?"):
                return {}
        return {machine: _not_allowed(change) for machine, change in self.pending.items()}

    async def enable(self) -> dict[Machine, KairosError]:
        """Change the pending machines, and return the errors. None reboots unless all of their files are written."""
        machines = list(self.pending)
        errors = await on_each(machines, self._write)
        if errors:
            return errors
        errors = await on_each(machines, self._reboot)
        errors |= await on_each([machine for machine in machines if machine not in errors], self._check_result)
        self.pending.clear()
        return errors

    async def _write(self, machine: Machine) -> None:
        change = self.pending[machine]
        if copy := await write_change(machine.ssh.step, change):
            self.has_changed_machines = True
            self._copies[machine] = copy
            machine.say(f"added {WORD} to {change.path}; the old file is {copy}")

    async def _reboot(self, machine: Machine) -> None:
        machine.say("rebooting")
        self.has_changed_machines = True
        answer = Facts([])
        with suppress(DeployError):  # the reboot may end the connection first
            answer = Facts(await machine.ssh.step("reboot_machine", timeout=STATUS_TIMEOUT))
        if answer.all("refusal"):
            raise DeployError(f"it cannot reboot: {answer.get('refusal')}. Reboot it, and run this command again.")

    async def _check_result(self, machine: Machine) -> None:
        await self._wait_for_reboot(machine)
        if not machine.facts.has("memory-cgroup"):
            reason = no_effect(self.pending[machine], machine.facts.get("command-line"))
            raise DeployError(f"its memory cgroup is still off after the reboot. {reason}")
        machine.say("the memory cgroup is on")

    async def _wait_for_reboot(self, machine: Machine) -> None:
        """Log in until the machine has booted again, and gather its facts again. Raises DeployError."""
        earlier_boot = machine.facts.get("boot")
        problem = self._did_not_return(machine, "no answer")
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout):
                while machine.facts.get("boot") == earlier_boot and not machine.facts.has("memory-cgroup"):
                    await asyncio.sleep(POLL)
                    try:
                        await self._log_in(machine)
                        await machine.inspect()
                        problem = f"it has not rebooted within {self._timeout:g} s. Reboot it, and run this again."
                    except DeployError as error:
                        problem = self._did_not_return(machine, str(error))
                return
        raise DeployError(problem)

    async def _log_in(self, machine: Machine) -> None:
        try:
            await machine.ssh.open()
        except PromptNeededError:  # for the passphrase of a key
            if not sys.stdin.isatty():
                raise
            async with self._terminal:
                await machine.ssh.open(may_prompt=True)

    def _did_not_return(self, machine: Machine, last_error: str) -> str:
        text = (
            f"it has not come back within {self._timeout:g} s of the reboot. Check whether its address has changed, "
            "and run this command again."
        )
        if copy := self._copies.get(machine):
            text += f" If it does not boot, put its card into another computer; the old file is {copy}."
        return f"{text} The last attempt: {last_error}"


def _not_allowed(change: BootChange) -> DeployError:
    return DeployError(f"{CGROUP_OFF} Repeat this command with --enable-cgroup, or {change}.")
