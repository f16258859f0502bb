"""Agents and laptops at the sites of a lab's `Internet`, with the file that users write: only a token."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence
from itertools import permutations
from typing import Any

import yaml

from kairos_core.crypto.token import format_token, new_token
from kairos_testing.agents import Agent, Status, until
from kairos_testing.lab import Machine, Output

TIMEOUT = 150.0
"""Seconds for each wait, with room for a busy machine."""

_HOME = "/var/log/home"  # on the disk, which survives a power cut
_ENVIRONMENT = {"HOME": _HOME, "KUBECONFIG": f"{_HOME}/kubeconfig", "COLUMNS": "400"}


def default_token() -> str:
    """Return a token like that of `kairos generate-token` without options."""
    return format_token(new_token(secrets.choice))


def minimal_config(token: str, **p2p: Any) -> str:
    """Return a cloud-config with nothing but the token and the given keys of the section `p2p`."""
    return "#cloud-config\n" + yaml.safe_dump({"p2p": {"network_token": token, **p2p}})


async def start_agents(machines: Sequence[Machine], token: str, **p2p: Any) -> list[Agent]:
    """Start an agent on each machine, without waiting for it."""
    agents = [Agent(machine) for machine in machines]
    for agent in agents:
        agent.configure(minimal_config(token, **p2p))
    await asyncio.gather(*(agent.start() for agent in agents))
    return agents


async def until_ready(agents: Sequence[Agent], timeout: float = TIMEOUT) -> list[Status]:
    """Wait until all agents are ready, and return their statuses. Raises LabError."""
    return await until(agents, lambda seen: all(each["phase"] == "ready" for each in seen), timeout, "a cluster")


async def until_pings(agents: Sequence[Agent], timeout: float = TIMEOUT) -> float:
    """Return the seconds until each machine has pinged each other through the VPN. Raises at the timeout."""
    began = time.monotonic()
    seen = await until(agents, lambda seen: all(each["me"]["address"] for each in seen), timeout, "a VPN")
    addresses = {agent.machine: status["me"]["address"] for agent, status in zip(agents, seen, strict=True)}
    # Ping exits at an ICMP error, which a tunnel without a path may send.
    script = 'until ping -nq -c1 -i0.5 -w5 "$0"; do sleep 0.5; done'
    async with asyncio.TaskGroup() as pings:
        for one, other in permutations(addresses, 2):
            pings.create_task(one.run("sh", "-c", script, addresses[other], timeout=timeout))
    return time.monotonic() - began


class Laptop:
    """A machine that has the cluster's file, and no agent. Its commands start a bridge on demand."""

    def __init__(self, machine: Machine, token: str) -> None:
        self.machine = machine
        file = machine.path(f"{_HOME}/.config/kairos/kairos.yaml")
        file.parent.mkdir(parents=True)
        file.touch(0o600)
        file.write_text(minimal_config(token))

    async def run(self, *command: str, check: bool = True, timeout: float = 2 * TIMEOUT) -> Output:
        """Run a command as the laptop's user. Raises LabError."""
        return await self.machine.run(*command, check=check, env=_ENVIRONMENT, timeout=timeout)
