"""Waits until Kubernetes is ready on every deployed machine, and approves machines that need approval to join."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from kairos_deploy.bridge import Bridge
from kairos_deploy.machine import Machine, on_each, raise_for
from kairos_deploy.processes import DeployError, run_kairos

POLL = 2.0
"""Seconds between status requests. Each starts Python on a machine that is busy starting Kubernetes."""

MEETING_TIME = 30.0
"""Seconds in which new agents should find the machines that were deployed earlier."""

FAILED_FOR = 45.0
"""Seconds that an agent may fail or be silent before the deployment gives up. Kubernetes recovers from short faults."""


async def wait_until_ready(machines: Sequence[Machine], bridge: Bridge, timeout: float) -> None:
    """Print each machine's progress until it is ready. Raises DeployError with a line for each one that is not."""
    deadline = time.monotonic() + timeout
    healthy_at = dict.fromkeys(machines, time.monotonic())
    errors: dict[Machine, object] = {}
    admitted: set[str] = set()

    async def follow(machine: Machine) -> None:
        if not machine.status.is_ready:
            await machine.refresh_status()
        status, now = machine.status, time.monotonic()
        machine.say(status)
        if status.peer and not status.cluster_id and status.peer not in admitted and await admit(machine, bridge):
            admitted.add(status.peer)
        if status.peer and "failed" not in (status.engine, status.phase):
            healthy_at[machine] = now
        if not status.is_ready and (now > deadline or now > healthy_at[machine] + FAILED_FOR):
            raise DeployError(f"{str(status).rstrip('.')}. For details: ssh {machine.name} sudo kairos doctor")

    waiting = list(machines)
    while True:
        errors |= await on_each(waiting, follow)
        waiting = [machine for machine in waiting if machine not in errors and not machine.status.is_ready]
        # Workers wait for a master, so they cannot become ready after it has failed.
        if not waiting or any(machine.status.role.startswith("master") for machine in errors):
            break
        await asyncio.sleep(POLL)
    raise_for(errors, "Kairos is installed and keeps trying, but Kubernetes is not ready on:")


async def wait_for_other_machines(machines: Sequence[Machine], needed: int) -> None:
    """Wait until the deployed machines, too few to form a cluster, have discovered more. Raises DeployError."""
    deadline = time.monotonic() + MEETING_TIME
    while True:
        await on_each(machines, Machine.refresh_status)
        if any(machine.status.cluster_id or machine.status.nodes >= needed for machine in machines):
            return
        if time.monotonic() > deadline:
            raise DeployError(
                f"Kairos is installed, but has found no cluster, and a new cluster needs {needed} machines. Deploy "
                "the other machines. If the cluster exists, allow TCP and UDP port 7373 between its nodes and these "
                "machines."
            )
        await asyncio.sleep(POLL)


async def admit(machine: Machine, bridge: Bridge) -> bool:
    """Run `kairos admit` for a machine if the network requires approval. Return True if the machine was approved.

    For example, the token alone is not enough to join after the network secret was rotated.

    The peer id comes over SSH, so it belongs to the machine that the user named.
    """
    members = await bridge.get("members")
    if not members.get("eras") and not members.get("needs_approval"):
        return False
    await run_kairos("admit", "--yes", f"--api={bridge.api}", "--", machine.status.peer)
    machine.say("approved with the operator key")
    return True
