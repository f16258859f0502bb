"""Offers to let a newly installed machine take over from an offline machine of the same name."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Sequence
from typing import Any

import click

from kairos_app.cli.output import printable
from kairos_deploy.bridge import Bridge
from kairos_deploy.machine import Machine
from kairos_deploy.processes import KAIROS, interruptible, run, run_kairos
from kairos_deploy.readiness import MEETING_TIME, POLL, admit


async def replace_namesakes(blank: Sequence[Machine], bridge: Bridge, *, yes: bool, timeout: float) -> None:
    """Run `kairos node replace` for each of these machines that has a dead namesake. Raises DeployError."""
    for machine in blank:
        if (name := await _shared_name(machine, bridge)) is None:
            continue
        command = ("node", "replace", f"--with={machine.status.peer}", f"--api={bridge.api}")
        plan = await run((*KAIROS, *command, "--dry-run", "--json", "--", name))
        if plan.code:
            machine.say(f"does not replace the other {name}: {plan.reason}")
        elif json.loads(plan.stdout)["state"] == "present":
            click.echo("\n".join(map(printable, plan.stderr.splitlines())))
            if yes or _confirm(name):
                machine.say(f"replacing the offline {name}")
                await run_kairos(*command, "--yes", f"--wait={timeout:.0f}s", "--", name)
                await machine.refresh_status()
            else:
                later = bridge.shell_command(f"node replace {name}")
                machine.say(f"joins as a new machine. To replace the offline one later: {later}")


async def _shared_name(machine: Machine, bridge: Bridge) -> str | None:
    """Wait until a machine is in the network. Return its name if an offline machine has that name too."""
    deadline, is_admitted = time.monotonic() + MEETING_TIME, False
    while time.monotonic() < deadline:
        if not machine.status.cluster_id:
            await machine.refresh_status()
        if machine.status.peer and not machine.status.cluster_id and not is_admitted:
            is_admitted = await admit(machine, bridge)
        listed: list[Any] = (await bridge.get("status")).get("machines", [])
        if own := next((row for row in listed if row["peer"] == machine.status.peer and row["alive"]), None):
            namesakes = [row for row in listed if row["name"] == own["name"] and not row["alive"]]
            if not any(row["state"] == "arriving" for row in namesakes):
                # The status omits a machine that has been offline for a day.
                known = (await bridge.get("members")).get("members", [])
                is_known = any(row["name"] == own["name"] and not row["is_alive"] for row in known)
                return str(own["name"]) if namesakes or is_known else None
        await asyncio.sleep(POLL)
    return None


def _confirm(name: str) -> bool:
    with interruptible():
        return sys.stdin.isatty() and click.confirm(f"Replace {printable(name)}?", default=False, err=True)
