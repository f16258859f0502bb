"""Logs in to all machines, and checks them before anything is changed."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from getpass import getpass
from ipaddress import ip_address

import click

from kairos_app.cli.output import printable
from kairos_core import Address, KairosError
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import find_problems
from kairos_deploy.machine import Machine, on_each, raise_for
from kairos_deploy.processes import DeployError, interruptible
from kairos_deploy.ssh import PromptNeededError, SudoPasswordError

UNCHANGED = "nothing was changed, because these machines are not ready:"

PASSWORD_ATTEMPTS = 3

GOSSIP_PORT = 7373
MAX_SEEDS = 5
"""Machines whose addresses a new file lists. One reachable seed is enough, and every agent dials all of them."""


async def check_machines(machines: Sequence[Machine], engine: str, config: ConfigFile | None) -> None:
    """Log in, and gather each machine's facts. Raises DeployError with one line for each unfit machine."""
    errors = await _log_in(machines)
    errors |= await on_each([machine for machine in machines if machine not in errors], Machine.inspect)
    first_names: dict[str, str] = {}
    for machine in machines:
        if machine in errors:
            continue
        first = first_names.setdefault(machine.facts.get("boot") or machine.name, machine.name)
        if first != machine.name:
            errors[machine] = DeployError(f"this host is the same machine as {first}. Name each machine once.")
        elif problems := list(find_problems(machine.facts, engine, config)):
            errors[machine] = DeployError(" Also, ".join(problems))
    raise_for({machine: errors[machine] for machine in machines if machine in errors}, UNCHANGED)


async def find_seeds(machines: Sequence[Machine]) -> list[str]:
    """Return addresses for `p2p.peers`, so that the machines and `kairos bridge` can connect without multicast."""
    seeds = []
    for machine in machines[:MAX_SEEDS]:
        for text in (machine.ssh.server_address, await machine.ssh.dialed_address()):
            with suppress(ValueError):
                address = ip_address(text)
                if not (address.is_loopback or address.is_link_local or address.is_unspecified or "%" in text):
                    seeds.append(str(Address(str(address), GOSSIP_PORT)))
    return list(dict.fromkeys(seeds))


async def _log_in(machines: Sequence[Machine]) -> dict[Machine, KairosError]:
    """Log in to all machines in parallel. On a terminal, then retry the logins that need a prompt, one at a time."""

    async def log_in(machine: Machine) -> None:
        machine.say("checking")
        await machine.ssh.open()
        await machine.ssh.check_sudo()

    errors = await on_each(machines, log_in)
    for machine in list(errors) if sys.stdin.isatty() else ():
        try:
            await _log_in_with_prompts(machine, errors.pop(machine))
        except KairosError as error:
            errors[machine] = error
    return errors


async def _log_in_with_prompts(machine: Machine, error: KairosError) -> None:
    try:
        if not isinstance(error, PromptNeededError):
            raise error
        await machine.ssh.open(may_prompt=True)
        await machine.ssh.check_sudo()
    except SudoPasswordError:
        await _ask_for_password(machine)


async def _ask_for_password(machine: Machine) -> None:
    """Ask for one machine's sudo password: it must not be sent to a machine that it does not belong to."""
    refusal = ""
    for _ in range(PASSWORD_ATTEMPTS):
        try:
            with interruptible():  # getpass discards earlier input, so it must print everything that invites input
                password = getpass(f"{refusal}sudo password on {machine.name}: ")
        except (KeyboardInterrupt, EOFError):
            raise click.Abort from None
        try:
            return await machine.ssh.check_sudo(password)
        except SudoPasswordError as error:
            refusal = f"{printable(str(error))}\n"
    check = machine.ssh.shell_command("true", as_root=True)
    raise DeployError(
        f"{refusal.strip()}. The password is wrong, or this user may not run sudo. Check that this works: {check}"
    )
