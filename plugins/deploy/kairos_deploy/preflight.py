"""Logs in to all machines, checks them before anything is changed, and offers to open their firewalls."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from getpass import getpass
from ipaddress import ip_address
from typing import Any

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import ask
from kairos_app.install.firewall_repair import QUESTION, TEMPORARY, has_temporary_rules, is_closed_firewall
from kairos_core import Address, Finding, KairosError, Severity
from kairos_deploy.config_file import ConfigFile, default_path
from kairos_deploy.facts import CONFIG, Facts, find_problems
from kairos_deploy.machine import MAX_LINE, Machine, on_each, raise_for
from kairos_deploy.memory_cgroup import MemoryCgroups
from kairos_deploy.processes import DeployError, interruptible
from kairos_deploy.ssh import PromptNeededError, SudoPasswordError
from kairos_sdk.findings import PREDICTIVE_NOTES, read_details

UNCHANGED = "nothing was changed, because these machines are not ready:"
NOT_INSTALLED = "Kairos was not installed, because these machines are not ready:"

PASSWORD_ATTEMPTS = 3

GOSSIP_PORT = 7373
MAX_SEEDS = 5
"""Machines whose addresses a new file lists. One reachable seed is enough, and every agent dials all of them."""

CGROUPS = "cgroups"

OTHER_VPN_PORT = "mkdir -p /etc/kairos; echo 'p2p: {vpn: {port: 7377}}' >/etc/kairos/kairos_port.yaml"
"""The agent reads that file after kairos.yaml, which a new cluster does not have yet."""

TOLERATED = frozenset(("VPN firewall", "MTU", "secrecy", "forwarding"))
"""The checks whose problems do not keep a cluster from forming. They are only printed."""

DOCTOR_TIMEOUT = 300.0


async def check_machines(  # noqa: PLR0913 - the options are keywords
    machines: Sequence[Machine],
    engine: str,
    config: ConfigFile | None,
    cgroups: MemoryCgroups,
    *,
    update: bool = False,
    adopts: bool = False,
) -> None:
    """Log in, gather each machine's facts, and ask about reboots. Raises DeployError with a line per unfit machine."""
    errors = await log_in_to_all(machines)
    errors |= await on_each([machine for machine in machines if machine not in errors], Machine.inspect)
    obstacles = await on_each([machine for machine in machines if machine not in errors], cgroups.plan)
    first_names: dict[str, str] = {}
    for machine in machines:
        if machine in errors:
            continue
        first = first_names.setdefault(machine.facts.get("boot") or machine.name, machine.name)
        is_changing = update or not is_installed(machine)
        how_to_copy = "" if config else _how_to_copy(machine)
        problems = list(
            find_problems(
                machine.facts,
                engine,
                config,
                is_changing=is_changing,
                adopts=adopts,
                how_to_copy=how_to_copy,
            )
        )
        if machine in obstacles:
            problems.append(str(obstacles[machine]))
        if first != machine.name:
            errors[machine] = DeployError(f"this host is the same machine as {first}. Name each machine once.")
        elif problems:
            errors[machine] = DeployError(" Also, ".join(problems))
    raise_for({machine: errors[machine] for machine in machines if machine in errors}, UNCHANGED)
    raise_for(cgroups.ask(), UNCHANGED)


def _how_to_copy(machine: Machine) -> str:
    """Return how a new computer gets the cluster's file from a machine, or "" if it has a file of that name."""
    target = default_path()
    if os.path.lexists(target):
        return ""
    step = f"copy that file to {target}"
    if command := machine.ssh.copy_command(CONFIG, target):
        step = f"copy that file with `{command}`"
    return f"To manage it from this computer, {step}, and then enter your recovery phrase in `kairos operator recover`."


def is_installed(machine: Machine) -> bool:
    """Return True if the machine has a complete installation, which only --update changes."""
    facts = machine.facts
    return facts.has("service") and not facts.has("unfinished") and bool(facts.files or machine.status.peer)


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


async def log_in_to_all(machines: Sequence[Machine]) -> dict[Machine, KairosError]:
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
        except KeyboardInterrupt, EOFError:
            raise click.Abort from None
        try:
            return await machine.ssh.check_sudo(password)
        except SudoPasswordError as error:
            refusal = f"{printable(str(error))}\n"
    check = machine.ssh.shell_command("true", as_root=True)
    raise DeployError(
        f"{refusal.strip()}. The password is wrong, or this user may not run sudo. Check that this works: {check}"
    )


def parse_problems(text: str) -> list[Finding]:
    """Return the problems and the PREDICTIVE_NOTES in the output of `kairos doctor --json`; none if it is invalid."""
    try:
        return [_problem(each) for each in json.loads(text) if _is_problem(each)]
    except ValueError, LookupError, TypeError, RecursionError:
        return []


def _is_problem(document: Mapping[str, Any]) -> bool:
    if document["verdict"] == Severity.NOTE:
        return document.get("code") in PREDICTIVE_NOTES
    return bool(document["verdict"] == Severity.WRONG)


def _problem(document: Mapping[str, Any]) -> Finding:
    remedy = str(document["remedy"])
    details = read_details(document, remedy)
    return Finding(str(document["check"]), Severity(document["verdict"]), str(document["message"]), remedy, **details)


def _is_tolerated(problem: Finding) -> bool:
    return problem.verdict is Severity.NOTE or problem.check in TOLERATED


async def ask_doctor(machine: Machine, step: str) -> list[Finding]:
    """Return the problems that a step with `kairos doctor` reports. Raises DeployError."""
    report = await machine.ssh.step(step, timeout=DOCTOR_TIMEOUT)
    return parse_problems(Facts(report).get("findings"))


async def _examine_staged(machine: Machine) -> list[Finding]:
    """Return the problems with the staged files. Raises DeployError, also if those are invalid."""
    text = Facts(await machine.ssh.step("examine_staged", timeout=DOCTOR_TIMEOUT)).get("findings")
    if not _accepts_configuration(text):
        await machine.ssh.step("validate")  # its error lists all mistakes
    return parse_problems(text)


def _accepts_configuration(text: str) -> bool:
    """Return True if the doctor has run, and has found no mistake in the files."""
    try:
        verdicts = {each["verdict"] for each in json.loads(text) if each["check"] == "configuration"}
    except ValueError, LookupError, TypeError, RecursionError:
        return False
    return bool(verdicts) and Severity.WRONG not in verdicts


async def describe_problems(machine: Machine) -> list[str]:
    """Return what the doctor finds on an installed machine now, each with its fix. Raises DeployError."""
    return [_with_remedy(each) for each in await ask_doctor(machine, "examine_installed")]


async def examine_machines(  # noqa: PLR0913 - the options are keywords
    machines: Sequence[Machine],
    staged: Collection[Machine],
    *,
    open_firewall: bool,
    cgroups: MemoryCgroups | None = None,
    expected: Collection[str] = (),
    last_check: Callable[[Machine], Awaitable[None]] | None = None,
) -> Mapping[Machine, KairosError]:
    """Return an error for each machine that cannot become a node. Those in `staged` are checked with their new files.

    Machines are rebooted and firewalls are opened only if no machine has another problem. A firewall needs
    `open_firewall` or the user's consent. Findings with the `expected` codes are ignored. `last_check` runs for each
    staged machine after the doctor, and before any change.
    """
    problems: dict[Machine, list[Finding]] = {}
    rebooting = list(cgroups.pending) if cgroups else []

    async def examine(machine: Machine) -> None:
        found = await (_examine_staged(machine) if machine in staged else ask_doctor(machine, "examine_installed"))
        found = [each for each in found if each.code not in expected]
        if cgroups and machine in cgroups.pending:
            found = [each for each in found if each.check != CGROUPS]
        for each in filter(_is_tolerated, found):
            machine.say(f"warning: {_with_remedy(each)}")
        problems[machine] = [each for each in found if not _is_tolerated(each)]

    async def let_through(machine: Machine) -> None:
        for each in problems[machine]:
            machine.say(f"opening the firewall: {each.remedy}")
            await machine.ssh.step("open_firewall", each.remedy)
            if has_temporary_rules(each):
                machine.say(f"warning: {TEMPORARY}")
        await examine(machine)

    def unfit() -> dict[Machine, list[Finding]]:
        return {machine: problems[machine] for machine in machines if problems.get(machine)}

    def is_hopeless() -> bool:
        return not all(is_closed_firewall(each) for found in problems.values() for each in found)

    def may_change() -> bool:
        """Return True if the only problems are firewalls that may be opened. The user is asked once."""
        nonlocal open_firewall
        if is_hopeless():
            return False
        if unfit() and not open_firewall:
            open_firewall = _confirm_opening(unfit())
            return open_firewall
        return True

    errors = await on_each(machines, examine)
    if last_check and not errors and not is_hopeless():
        errors = await on_each(list(staged), last_check)
    is_changing = not errors and may_change()
    if is_changing and cgroups and rebooting:  # first, because some firewall rules end with a reboot
        errors = await cgroups.enable() or await on_each(rebooting, examine)
        is_changing = not errors and may_change()
    if is_changing:
        errors = await on_each(list(unfit()), let_through)
    return {machine: DeployError(" Also, ".join(map(_describe, found))) for machine, found in unfit().items()} | errors


def _describe(problem: Finding) -> str:
    if is_closed_firewall(problem):
        return f"{problem.message}. Repeat this command with --open-firewall, or run there as root: {problem.remedy}"
    if problem.check == "VPN port":  # the machines need not have the same port
        return f"{problem.message}. To give this machine another port, run there as root: {OTHER_VPN_PORT}"
    if problem.check == "cgroup v1":  # a new cluster has no file yet in which to set a flag
        return f"{problem.message}. For a new cluster, add --k3s-version v1.34; otherwise {problem.remedy}"
    return _with_remedy(problem)


def _with_remedy(problem: Finding) -> str:
    return f"{problem.message}. To fix it: {problem.remedy}" if problem.remedy else f"{problem.message}."


def _confirm_opening(blocked: Mapping[Machine, Sequence[Finding]]) -> bool:
    if not sys.stdin.isatty():
        return False
    for machine, found in blocked.items():
        for each in found:
            click.echo(printable(f"{machine.name}: {each.message}. To open it: {each.remedy}"[:MAX_LINE]), err=True)
    with interruptible():
        return ask(QUESTION)
