"""One round of the gossip benchmark. Kairos and serf agents run concurrently, and are measured in turn.

join      time from the join command until every agent sees every other
updates   agents write a small update in turn; time until each other agent has it
rest      idle cost, with failure detection only; both kinds run concurrently and are counted separately
kill      one agent of each kind gets SIGKILL; time until all survivors detect it
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from arena.agents import Agent, State
from arena.meters import cpu_seconds, resident_bytes
from arena.namespace import Wire

LOOK = 0.1
"""Seconds between polls of an agent. A lower value is more precise, but loads the agents more."""

SETTLE = 5.0
"""Seconds from a join until updates are measured, so that the join's traffic is over."""

UPDATE_TIMEOUT = 10.0
"""Seconds after which an update counts as not delivered."""

PAUSE = 0.3
"""Seconds between a delivered update and the next, so that its duplicates are counted and do not interfere."""

MEMBERSHIP_TIMEOUT = 180.0
"""Timeout in seconds for a join, and for failure detection."""


@dataclass
class Sample:
    """One round's results for Kairos or for serf. Times are in seconds. `undelivered` counts missed deliveries."""

    deliveries: list[float] = field(default_factory=list)
    reaches: list[float] = field(default_factory=list)
    undelivered: int = 0
    bytes_per_update: float = 0.0
    idle_bytes: float = 0.0
    idle_cpu: float = 0.0
    rss: float = 0.0
    join: float = 0.0
    kill_detect: float = 0.0
    false_alarms: int = 0


@dataclass(frozen=True, slots=True)
class Side:
    """All Kairos agents or all serf agents of a round, and their results."""

    name: str
    agents: Sequence[Agent]
    sample: Sample = field(default_factory=Sample)


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of a round: number of updates, idle seconds, and packet loss in percent."""

    updates: int
    rest: float
    loss: int


async def run_round(sides: Sequence[Side], wire: Wire, plan: Plan, tell: Callable[[str], None]) -> None:
    """Run one round of the gossip benchmark and store its results. The agents keep running. Raises TimeoutError."""
    for side in sides:
        await asyncio.gather(*[agent.start() for agent in side.agents])
    wire.lose(plan.loss)
    for side in sides:
        side.sample.join = await join(side.agents)
        tell(f"{side.name}: join {side.sample.join:.2f} s")
    await asyncio.sleep(SETTLE)
    spent = [await measure_updates(side, wire, plan) for side in sides]
    await asyncio.sleep(SETTLE)
    await measure_rest(sides, wire, plan.rest)
    for side, each in zip(sides, spent, strict=True):
        note_bytes(side, each, plan.updates)
        tell(f"{side.name}: {side.sample.bytes_per_update:.0f} B/update, {side.sample.idle_bytes:.0f} B/s idle")
    await asyncio.gather(*[_measure_kill(side) for side in sides])
    tell(", ".join(f"{side.name}: failure detected after {side.sample.kill_detect:.2f} s" for side in sides))


async def join(agents: Sequence[Agent], joined: int = 1) -> float:
    """Make all other agents join the first agent, and return the seconds until all see each other."""
    began = time.monotonic()
    await asyncio.gather(*[agent.join(agents[0]) for agent in agents[joined:]])
    return await _when_all(agents, lambda state: state.alive >= len(agents)) - began


async def _when_all(agents: Sequence[Agent], is_so: Callable[[State], bool]) -> float:
    """Poll the agents until each has met the condition at least once. Return the time when the last one did."""

    async def watch(agent: Agent) -> float:
        await asyncio.sleep(random.uniform(0, LOOK))  # spread the polls
        while not is_so(await agent.state()):  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(LOOK)
        return time.monotonic()

    async with asyncio.timeout(MEMBERSHIP_TIMEOUT):
        return max(await asyncio.gather(*map(watch, agents)))


class Arrivals:
    """The arrival times of the current update, by agent."""

    def __init__(self, agents: Sequence[Agent]) -> None:
        self._agents = agents
        self.times: dict[int, float] = {}
        self._update = ""
        self._origin = agents[0]
        self._complete = asyncio.Event()
        for agent in agents:
            agent.heard = self._heard

    async def spread(self, update: str, origin: Agent) -> list[float]:
        """Write an update on one agent, and return its delay in seconds to each agent that received it."""
        self._update = update
        self._origin = origin
        self.times.clear()
        self._complete.clear()
        began = time.monotonic()
        await origin.write(update)
        with suppress(TimeoutError):  # the caller counts missing deliveries
            await asyncio.wait_for(self._complete.wait(), UPDATE_TIMEOUT)
        return [when - began for when in self.times.values()]

    def _heard(self, agent: Agent, update: str, when: float) -> None:
        if update != self._update or agent is self._origin:
            return
        self.times.setdefault(agent.number, when)
        if len(self.times) == len(self._agents) - 1:
            self._complete.set()


async def measure_updates(side: Side, wire: Wire, plan: Plan) -> tuple[int, float]:
    """Send the updates by gossip. Return the bytes that all agents sent meanwhile, and the duration."""
    arrivals = Arrivals(side.agents)
    others = len(side.agents) - 1
    before = wire.sent()[side.name]
    began = time.monotonic()
    for number in range(plan.updates):
        times = await arrivals.spread(f"u{number}", random.choice(side.agents))
        side.sample.deliveries += times
        side.sample.undelivered += others - len(times)
        side.sample.reaches.append(max(times) if len(times) == others else UPDATE_TIMEOUT)
        await asyncio.sleep(PAUSE)
    await asyncio.sleep(2.0)  # serf repeats an event for a while
    return wire.sent()[side.name] - before, time.monotonic() - began


def note_bytes(side: Side, spent: tuple[int, float], updates: int) -> None:
    """Record the bytes that one update costs per agent, after subtracting the idle traffic."""
    sent, seconds = spent
    side.sample.bytes_per_update = (sent / len(side.agents) - side.sample.idle_bytes * seconds) / updates


async def measure_rest(sides: Sequence[Side], wire: Wire, seconds: float) -> None:
    """Record the idle cost of Kairos and of serf, and how many live agents are wrongly declared dead."""
    before = wire.sent()
    cpu = [_cpu(side) for side in sides]
    began = time.monotonic()
    await asyncio.sleep(seconds)
    after = wire.sent()
    took = time.monotonic() - began
    for side, used in zip(sides, cpu, strict=True):
        count = len(side.agents)
        sample = side.sample
        sample.idle_bytes = (after[side.name] - before[side.name]) / took / count
        sample.idle_cpu = (_cpu(side) - used) / took / count
        sample.rss = sorted(resident_bytes(agent.pid) for agent in side.agents)[count // 2]
        states = await asyncio.gather(*[agent.state() for agent in side.agents])
        sample.false_alarms = sum(len(state.dead) for state in states)


def _cpu(side: Side) -> float:
    return sum(cpu_seconds(agent.pid) for agent in side.agents)


async def _measure_kill(side: Side) -> None:
    victim = random.choice(side.agents[1:])
    survivors = [agent for agent in side.agents if agent is not victim]
    began = time.monotonic()
    await victim.kill()
    side.sample.kill_detect = await _when_all(survivors, lambda state: victim.name in state.dead) - began
