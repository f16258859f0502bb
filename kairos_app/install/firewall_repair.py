"""Opens a machine's firewall with the commands that the doctor has suggested there."""

from pathlib import Path

import click

from kairos_core.errors import ServiceError
from kairos_core.model import Finding, Severity
lazy from kairos_app.install.machine_steps import run_here  # every agent imports this module
lazy from kairos_sdk.host.files import write_file

QUESTION = "Open the firewall with these commands?"
TEMPORARY = "these rules end with the next reboot. Add them to the firewall's own files"

_POSTPONED = "firewall-commands"
"""The file in the state directory with the commands that wait for a reboot."""


def is_closed_firewall(problem: Finding) -> bool:
    """Return True if the problem's remedy is a shell script that opens the firewall."""
    return problem.check == "firewall" and problem.verdict is Severity.WRONG


def has_temporary_rules(problem: Finding) -> bool:
    """Return True if a firewall is opened with rules that nothing saves."""
    return any(each.partition(" ")[0].startswith(("nft", "iptables", "ip6tables")) for each in problem.commands)


def repeat_after_reboot(problem: Finding, state: Path) -> None:
    """Let the agent open the firewall once more at its next start. Raises ServiceError."""
    try:
        write_file(state / _POSTPONED, problem.remedy.encode())
    except OSError as error:
        raise ServiceError(f"cannot write to {state}: {error.strerror}. Check the disk.") from None


def finish_opening(state: Path) -> None:
    """Run the commands of `repeat_after_reboot`, if there are any. A failure is only printed: the doctor finds it."""
    try:
        commands = (state / _POSTPONED).read_text(errors="replace")
        (state / _POSTPONED).unlink()
    except OSError:
        return
    try:
        run_here("open_firewall", commands)
    except ServiceError as error:
        click.echo(f"Warning: cannot open the firewall again after the reboot: {error}", err=True)
