"""Updates masters whose nodes get other addresses, as when they leave the VPN.

etcd stores the address of each member, and k3s never updates it, so the masters cannot change one at a time.
Instead, all machines change together, and `kairos restore` starts etcd again from the data of one master.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from ipaddress import IPv4Network

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import confirm
from kairos_app.doctor.config_summary import summarize_config
from kairos_core import KairosError
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError, follow_kairos, interruptible, run_kairos
from kairos_deploy.readiness import POLL

_PLAN = """\
The masters get other addresses, which etcd cannot follow. So all machines change at once, and etcd starts again from
the data of one master, after a backup. The API is down for some minutes, and the other masters' pods are replaced."""


async def plan_new_addresses(files: Mapping[Machine, ConfigFile], bridge: Bridge, *, yes: bool) -> set[str]:
    """Return the masters' peers if they share etcd, and these files give them other addresses. Raises KairosError.

    The user must agree to that.
    """
    moving = {each.status.peer for each in files if each.status.is_ready and _moves(each, files[each])}
    status = await bridge.status() if moving else None
    if status is None or status["has_external_datastore"]:
        return set()
    masters = [
        row for row in status["machines"] if (row["role"] or "").startswith("master") and row["state"] != "removed"
    ]
    staying = [row["name"] for row in masters if row["peer"] not in moving]
    if len(masters) == 1 or len(staying) == len(masters):
        return set()
    if staying:
        raise DeployError(
            "nothing was changed, because the masters must get their new addresses together. Make sure that "
            f"{printable(', '.join(staying))} is ready, and name all machines."
        )
    click.echo(_PLAN)
    with interruptible():
        confirm("Change the addresses?", yes=yes)
    click.echo(printable((await run_kairos("backup", "create", f"--api={bridge.api}")).stdout.strip()))
    return {row["peer"] for row in masters}


async def restart_etcd(masters: set[str], bridge: Bridge, timeout: float) -> None:
    """Wait until the updated masters have stopped working, and restore the cluster. Raises DeployError."""
    deadline = time.monotonic() + timeout
    try:
        while not await _are_waiting(masters, bridge):
            if time.monotonic() > deadline:
                raise DeployError("the masters have not stopped in time")
            await asyncio.sleep(POLL)
        options = ("--yes", f"--timeout={timeout:.0f}s", f"--api={bridge.api}")
        await follow_kairos("restore", *options, say=_print_progress)
    except DeployError as error:
        advice = f"Run `{bridge.shell_command('restore')}`, and then this command again."
        raise DeployError(f"the machines are updated, but {str(error).rstrip('.')}. {advice}") from None


def _print_progress(line: str) -> None:
    if "by its old address" not in line:  # that advice is for an owner who has not begun a restore
        click.echo(printable(line))


async def _are_waiting(masters: set[str], bridge: Bridge) -> bool:
    status = await bridge.status()
    rows = status["machines"] if status else ()
    return masters <= {row["peer"] for row in rows if row["alive"] and row["engine"] in ("starting", "failed")}


def _moves(machine: Machine, config: ConfigFile) -> bool:
    try:
        old = _node_subnet(machine.facts.files)
        new = _node_subnet(machine.facts.files | {CONFIG: config.text})
    except KairosError:  # the machine validates its files itself
        return False
    return not old.subnet_of(new) if old and new else old != new


def _node_subnet(files: Mapping[str, str]) -> IPv4Network | None:
    summary = summarize_config(sorted(files.items()))
    return summary.vpn_subnet if summary.uses_vpn and summary.engine == "k3s" else None
