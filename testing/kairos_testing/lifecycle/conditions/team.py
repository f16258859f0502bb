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

from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.hosts import CLUSTER_FILE, Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.terminal import Laptops
from kairos_testing.lifecycle.world import World

if TYPE_CHECKING:
    from kairos_testing.virtual.lab import SimulatedMachine

GOSSIP = 1.0
"""Seconds after a command in which the observer learns of its orders."""

_BRIDGES = "/run/kairos-on-demand"


@asynccontextmanager
async def team(world: World) -> AsyncIterator[Callable[[Move], AbstractAsyncContextManager[None]]]:
    """Between its commands a laptop is off, or sleeps with a bridge whose ledger gets outdated."""
    laptops = _TeamLaptops(world, [_Laptop(await world.lab.add(f"admin-{number}")) for number in (1, 2)])
    world.terminal.laptops = laptops
    world.terminal.environment["KAIROS_AUTOSTART"] = "on"
    world.guests += laptops.all
    try:
        yield laptops.take_turns
    finally:
        for laptop in laptops.all:
            await laptop.destroy()


class _Laptop(Host):
    """An administrator's laptop. Its bridge starts on demand."""

    copy_of = ""  # the id of the observer's disk from which it has its files

    async def _serve(self) -> None:
        pass

    async def set_up_like(self, observer: Host) -> None:
        await self.boot_blank()
        for name in (KEY_FILE, CLUSTER_FILE):
            file = self.machine.path(name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.touch(0o600)
            file.write_bytes(observer.machine.path(name).read_bytes())
        self.copy_of = observer.disk
        await self.power_on()

    def require_no_crash(self) -> None:
        for log in self.machine.path(_BRIDGES).glob("*/bridge.log"):
            _, has_crashed, traceback = log.read_text(errors="replace").partition("Traceback (most recent call last)")
            if has_crashed:
                raise Violation(f"the bridge of {self.name} has logged a traceback{traceback}")


class _TeamLaptops(Laptops):
    def __init__(self, world: World, laptops: list[_Laptop]) -> None:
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

    async def _wake(self, laptop: _Laptop) -> None:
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
        laptop = cast("_Laptop", self.in_use)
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
