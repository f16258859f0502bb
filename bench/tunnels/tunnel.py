"""The interface of the benchmarked VPNs, and its implementations for the bare link and for Kairos."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_testing.agents import Agent, Network, Status, until
from kairos_testing.lab import LabError, Machine, Process
from kairos_testing.mesh import ping
from tunnels.testbed import CABLE, Testbed

TUNNEL_TIMEOUT = 30.0
"""Timeout in seconds for a VPN's first ping."""


@dataclass(frozen=True, slots=True)
class Traffic:
    """A VPN's counters: the bytes sent and received on the first machine, and the CPU time of the VPN daemons."""

    octets: int
    cpu: float


class Tunnel(ABC):
    """A VPN between the two test machines. `interface` is its device name, and `hosts` are its two addresses."""

    name: str
    interface: str
    below: frozenset[str] = frozenset()
    """The other tunnels of the run that carry this one."""
    is_quiet = True
    """True if it has almost no traffic while it is not measured."""

    def __init__(self) -> None:
        self.hosts: tuple[str, str] = ("", "")
        self.daemons: list[Process] = []

    @abstractmethod
    async def start(self, bed: Testbed) -> None:
        """Configure and start the VPN on both machines, and set `hosts` and `daemons`. Raises LabError."""

    def ends(self, bed: Testbed) -> Testbed:
        """Return the machines or pods on which tests run."""
        return bed

    async def is_up(self, bed: Testbed) -> None:
        """Wait until a ping through the VPN succeeds in both directions. Raises LabError."""
        ends = self.ends(bed)
        for source, target in ((ends.one, self.hosts[1]), (ends.two, self.hosts[0])):
            deadline = time.monotonic() + TUNNEL_TIMEOUT
            while await ping(source, target) is None:
                for daemon in self.daemons:
                    if not daemon.is_running:
                        raise LabError(f"{self.name} has exited:\n{daemon.last_lines()}")
                if time.monotonic() > deadline:
                    said = "\n".join(daemon.last_lines(5) for daemon in self.daemons)
                    raise LabError(f"{self.name} did not answer a ping within {TUNNEL_TIMEOUT:g} s:\n{said}")

    async def traffic(self, bed: Testbed) -> Traffic:
        """Return the current byte counters and CPU time of this VPN."""
        shown = await bed.one.run("ip", "-json", "-statistics", "link", "show", "dev", self.interface)
        counts = json.loads(shown.stdout)[0]["stats64"]
        cpu = sum([cpu_of_tree(await daemon.pid()) for daemon in self.daemons])
        return Traffic(counts["rx"]["bytes"] + counts["tx"]["bytes"], cpu)


class Bare(Tunnel):
    """The bare link without a VPN, used as the baseline."""

    name = "bare"
    interface = CABLE

    async def start(self, bed: Testbed) -> None:
        self.hosts = bed.hosts


class Ours(Tunnel):
    """Two complete Kairos agents without Kubernetes. The CPU time includes their data planes."""

    name = "ours"
    interface = "kairos0"
    agents: list[Agent]

    def __init__(self) -> None:
        super().__init__()
        self.block: dict[str, Any] = {"auto": {"enable": False}}
        """The agents' settings, in addition to the token."""

    async def start(self, bed: Testbed) -> None:
        network = Network.new(2)
        agents = self.agents = [self.agent(machine) for machine in bed.machines]
        for agent in agents:
            agent.configure(network.cloud_config(**self.block))
            await agent.start()
        self.daemons = [agent.process for agent in agents if agent.process is not None]

        def attached(seen: list[Status]) -> bool:
            return all(status["me"]["address"] for status in seen)

        seen = await until(agents, attached, TUNNEL_TIMEOUT, "a VPN between two agents")
        one, two = (str(status["me"]["address"]) for status in seen)
        self.hosts = one, two

    def agent(self, machine: Machine) -> Agent:
        """Return the Kairos agent for a machine, without starting it."""
        return Agent(machine)


async def data_plane(agent: Process) -> int:
    """Return the PID of an agent's data plane. Raises LabError."""
    for pid in descendants(await agent.pid()):
        if "kairos_net_vpn.dataplane" in command_line(pid):
            return pid
    raise LabError(f"the agent has no VPN data plane process: {agent.last_lines(3)}")


def address_of(machine: Machine, prefix: str) -> str:
    """Return a machine's VPN address. `prefix` is the first three octets of the address."""
    return f"{prefix}.{machine.link.host}"


def write_secret(machine: Machine, inside: str, text: str) -> str:
    """Write a file that only root can read on a machine, and return its path on that machine."""
    path = machine.path(inside)
    path.parent.mkdir(parents=True, exist_ok=True)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
    return inside


def output_of(*words: str, stdin: str | None = None) -> str:
    """Run a command on the host and return its output. Raises LabError with its error output."""
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False, timeout=60)
    if done.returncode:
        raise LabError(f"{words[0]} failed ({done.returncode}): {' '.join((done.stderr or done.stdout).split())}")
    return done.stdout


async def appeared(machine: Machine, interface: str) -> None:
    """Wait until a daemon has created its device. Raises LabError."""
    deadline = time.monotonic() + TUNNEL_TIMEOUT
    while (await machine.run("ip", "link", "show", "dev", interface, check=False)).code:
        if time.monotonic() > deadline:
            raise LabError(f"{machine.name} has no network interface {interface} after {TUNNEL_TIMEOUT:g} s")
        await asyncio.sleep(0.05)


def cpu_of_tree(pid: int) -> float:
    """Return the CPU seconds of a process and its descendants, including exited threads and children."""
    return sum(cpu_seconds(each) for each in (pid, *descendants(pid)))


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its reaped children (proc(5), stat: utime to cstime, in ticks)."""
    with suppress(OSError):
        return sum(map(int, _stat(pid)[11:15])) / os.sysconf("SC_CLK_TCK")
    return 0.0


def descendants(pid: int) -> Iterator[int]:
    """Yield the PIDs of a process's descendants."""
    parents: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            with suppress(OSError):
                parents.setdefault(int(_stat(int(entry.name))[1]), []).append(int(entry.name))
    waiting = list(parents.get(pid, ()))
    while waiting:
        child = waiting.pop()
        yield child
        waiting += parents.get(child, ())


def command_line(pid: int) -> list[str]:
    """Return a process's arguments, or none if it has exited."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    return []


def _stat(pid: int) -> list[str]:
    # The name in parentheses may contain anything, so count fields from its end.
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
