"""The condition `team`: each step comes from one of two laptops, which leaves the network right after its command.

The test observes the cluster from a third laptop, which gives no orders. So a command cannot rely on an earlier one's
files, on a current copy of the ledger, or on a bridge that finishes its work.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from random import Random
from typing import TYPE_CHECKING, cast

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.on_demand_laptop import OnDemandLaptop
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.terminal import Laptops
from kairos_testing.lifecycle.world import World

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import SimulatedMachine

GOSSIP = 1.0
"""Seconds after a command in which the observer learns of its orders."""


@asynccontextmanager
async def team(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """Between its commands a laptop is off, or sleeps with a bridge whose ledger gets outdated."""
    laptops = _TeamLaptops(world, [OnDemandLaptop(await world.lab.add(f"admin-{number}")) for number in (1, 2)])
    world.terminal.laptops = laptops
    world.terminal.environment["KAIROS_AUTOSTART"] = "on"
    world.guests += laptops.all
    try:
        yield laptops.take_turns
    finally:
        for laptop in laptops.all:
            await laptop.destroy()


class _TeamLaptops(Laptops):
    def __init__(self, world: World, laptops: list[OnDemandLaptop]) -> None:
        super().__init__(world.laptop)
        self.all = laptops
        self._world = world
        self._random = Random(0)
        self._chosen = laptops[0]
        self._commands = 0

    @asynccontextmanager
    async def take_turns(self, move: Move) -> AsyncIterator[None]:
        self._random = Random(f"team {move}")
        self._chosen = self._random.choice(self.all)
        yield

    async def open(self) -> Host:
        self._commands += 1
        if self._commands == 1:
            self.in_use = self._chosen
            await self._wake(self._chosen)
        return self.in_use

    async def _wake(self, laptop: OnDemandLaptop) -> None:
        observer = self._world.laptop
        if laptop.copy_of != observer.disk:  # a step that loses the laptop loses all of them, and their ledgers
            await laptop.set_up_like(observer)
        elif laptop.is_on:
            await laptop.machine.resume()
        else:
            await laptop.power_on()

    async def close(self) -> None:
        self._commands -= 1
        if self._commands:
            return
        laptop = cast("OnDemandLaptop", self.in_use)
        self.in_use = self._world.laptop
        laptop.require_no_crash()
        if self._random.random() < 0.5:
            self._world.terminal.note(f"    {laptop.name} is switched off")
            await laptop.power_off()
        else:
            self._world.terminal.note(f"    {laptop.name} sleeps")
            machine = cast("SimulatedMachine", laptop.machine)
            await (machine.suspend() if self._world.lab.is_virtual else machine.freeze())
        await asyncio.sleep(GOSSIP)
