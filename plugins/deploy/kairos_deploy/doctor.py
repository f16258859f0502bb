"""Runs the checks of `kairos doctor` on the machines before they are changed, and offers to open their firewalls."""

from __future__ import annotations

import json
import sys
from collections.abc import Collection, Mapping, Sequence

import click

from kairos_app.cli.output import printable
from kairos_core import Finding, KairosError, Severity
from kairos_deploy.facts import Facts
from kairos_deploy.machine import MAX_LINE, Machine, on_each
from kairos_deploy.processes import DeployError, interruptible

FIREWALL = "firewall"

TOLERATED = frozenset(("VPN firewall", "MTU", "secrecy", "forwarding"))
"""The checks whose problems do not keep a cluster from forming. They are only printed."""

TIMEOUT = 300.0


def parse_problems(text: str) -> list[Finding]:
    """Return the problems in the output of `kairos doctor --json`; none if the output is invalid."""
    try:
        wrong = (each for each in json.loads(text) if each["verdict"] == Severity.WRONG)
        return [
            Finding(str(each["check"]), Severity.WRONG, str(each["message"]), str(each["remedy"])) for each in wrong
        ]
    except (ValueError, LookupError, TypeError, RecursionError):
        return []


async def examine_machines(
    machines: Sequence[Machine], staged: Collection[Machine], *, open_firewall: bool
) -> Mapping[Machine, KairosError]:
    """Return an error for each machine that cannot become a node. Those in `staged` are checked with their new files.

    Firewalls are opened only if no machine has another problem, and with `open_firewall` or the user's consent.
    """
    problems: dict[Machine, list[Finding]] = {}

    async def examine(machine: Machine) -> None:
        report = await machine.ssh.step("examine_staged" if machine in staged else "examine_installed", timeout=TIMEOUT)
        found = parse_problems(Facts(report).get("findings"))
        for each in found:
            if each.check in TOLERATED:
                machine.say(f"warning: {_describe(each)}")
        problems[machine] = [each for each in found if each.check not in TOLERATED]

    async def let_through(machine: Machine) -> None:
        for each in problems[machine]:
            machine.say(f"opening the firewall: {each.remedy}")
            await machine.ssh.step("open_firewall", each.remedy)
            if each.remedy.startswith(("nft", "iptables", "ip6tables")):
                machine.say("warning: these rules end with the next reboot. Add them to the firewall's own files")
        await examine(machine)

    errors = await on_each(machines, examine)
    unfit = {machine: problems[machine] for machine in machines if problems.get(machine)}
    is_only_firewall = not errors and {each.check for found in unfit.values() for each in found} == {FIREWALL}
    if is_only_firewall and (open_firewall or _confirm(unfit)):
        errors = await on_each(list(unfit), let_through)
    left = {machine: DeployError(" Also, ".join(map(_describe, problems[machine]))) for machine in unfit}
    return {machine: error for machine, error in left.items() if problems[machine]} | errors


def _describe(problem: Finding) -> str:
    if problem.check == FIREWALL:
        return f"{problem.message}. Repeat this command with --open-firewall, or run there as root: {problem.remedy}"
    if problem.check == "cgroup v1":  # a new cluster has no file yet in which to set a flag
        return f"{problem.message}. For a new cluster, add --k3s-version v1.34; otherwise {problem.remedy}"
    return f"{problem.message}. To fix it: {problem.remedy}" if problem.remedy else f"{problem.message}."


def _confirm(blocked: Mapping[Machine, Sequence[Finding]]) -> bool:
    if not sys.stdin.isatty():
        return False
    for machine, found in blocked.items():
        for each in found:
            click.echo(printable(f"{machine.name}: {each.message}. To open it: {each.remedy}"[:MAX_LINE]), err=True)
    with interruptible():
        return click.confirm("Open the firewall with these commands?", default=False, err=True)
