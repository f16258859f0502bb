"""The interface that Kairos and serf agents share, so that the same code measures both.

An update's arrival time is when the benchmark is notified: by serf over RPC, by Kairos over standard output. Both take
a fraction of a millisecond, which is not subtracted.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class State:
    """The members that an agent sees: the number of live ones, including itself, and the names of the others."""

    alive: int
    dead: frozenset[str]


class Agent(ABC):
    """One gossip process. `heard(update, when)` is called for each update from another agent."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.name = ""
        self.process: asyncio.subprocess.Process
        self.heard: Callable[[Agent, str, float], None] = lambda _agent, _update, _when: None

    @abstractmethod
    async def start(self) -> None:
        """Start the process, and return once it accepts commands. It has no peers yet."""

    @abstractmethod
    async def join(self, seed: Agent) -> None:
        """Join the gossip network that the seed agent belongs to."""

    @abstractmethod
    async def write(self, update: str) -> None:
        """Send a small update to all other agents by gossip."""

    @abstractmethod
    async def state(self) -> State:
        """Return the members that this agent currently sees."""

    @property
    def pid(self) -> int:
        return self.process.pid

    def arrived(self, update: str) -> None:
        """Report that an update has just arrived at this agent."""
        self.heard(self, update, time.monotonic())

    async def kill(self) -> None:
        """Kill the process with SIGKILL."""
        if self.process.returncode is None:
            self.process.kill()
        await self.process.wait()
