"""An event loop for simulated sockets. asyncio's own tasks, transports and streams run on it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from selectors import SelectorKey
from typing import Any

from kairos_testing.virtual.system import descriptors, internals
from kairos_testing.virtual.system.clocks import hash_in_order
from kairos_testing.virtual.system.kernel import BRIEF, TICK, Thread, kernel, replace, sleep, wait
from kairos_testing.virtual.system.sockets import Socket
from kairos_testing.virtual.system.tls import Context, describe

MAX_SPINS = 500
"""Iterations without a wait after which a loop takes a millisecond. A loop that never waits must not stop the clock."""


class Selector(internals.BaseSelector):
    """A selector that looks only at the descriptors that have changed."""

    def __init__(self) -> None:
        super().__init__()
        self._changed: dict[int, descriptors.Descriptor] = {}
        self._sleeper: Thread | None = None
        self._spins = 0

    def register(self, fileobj: Any, events: int, data: Any = None) -> SelectorKey:
        key = super().register(fileobj, events, data)
        found = descriptors.table[key.fd]
        found.on_change = self._check
        self._changed[key.fd] = found
        return key

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        ready = self._ready()
        if ready or (timeout is not None and timeout <= 0):
            self._spins += 1
            if self._spins > MAX_SPINS:
                self._spins = 0
                sleep(0.001)
            return ready
        self._spins = 0
        self._sleeper = kernel.thread
        wait(timeout)
        self._sleeper = None
        return self._ready()

    def wake(self) -> None:
        if self._sleeper is not None:
            self._sleeper.wake()
            self._sleeper = None

    def _check(self, descriptor: descriptors.Descriptor) -> None:
        self._changed[descriptor.number] = descriptor
        self.wake()

    def _ready(self) -> list[tuple[SelectorKey, int]]:
        ready = []
        for number, found in list(self._changed.items()):
            key = self.get_map().get(number) if found.number >= 0 else None
            if key and (events := found.events() & key.events):
                ready.append((key, events))
            else:
                del self._changed[number]
        return ready


class _Task(asyncio.Task[Any]):
    """A task whose hash can be replaced."""


class Loop(internals.BaseLoop):
    """The event loop of one simulated process."""

    def __init__(self) -> None:
        selector = Selector()
        super().__init__(selector, selector.wake, TICK)
        self.process = kernel.process
        self.set_task_factory(lambda loop, coroutine, **keywords: _Task(coroutine, loop=loop, **keywords))
        self.process.loops.append(self)

    def close(self) -> None:
        super().close()
        if self in self.process.loops:
            self.process.loops.remove(self)

    def time(self) -> float:
        return self.process.monotonic()

    def call_later(self, delay: float, *arguments: Any, **keywords: Any) -> asyncio.TimerHandle:  # type: ignore[override]
        if delay < BRIEF:
            kernel.keep_busy(delay)
        return super().call_later(delay, *arguments, **keywords)

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *arguments: Any) -> None:  # type: ignore[override]
        self.process.signals[sig] = lambda *_: self.call_soon_threadsafe(callback, *arguments)

    def remove_signal_handler(self, sig: int) -> bool:
        return self.process.signals.pop(sig, None) is not None

    async def create_connection(self, factory: Any, host: Any = None, port: Any = None, **keywords: Any) -> Any:  # type: ignore[override]
        context = keywords.get("ssl")
        if not isinstance(context, Context):
            return await super().create_connection(factory, host, port, **keywords)
        connection: Any = Socket()
        connection.setblocking(False)
        try:
            await self.sock_connect(connection, (host, port))
            connection.send(context.greeting)
            answer = await self.sock_recv(connection, len(context.greeting))
            context.verify_server(answer, keywords.get("server_hostname") or host)
        except BaseException:
            self.remove_reader(connection)
            self.remove_writer(connection)
            connection.close()
            raise
        transport, protocol = await super().create_connection(factory, sock=connection)
        transport._extra["peercert"] = describe(answer)  # type: ignore[attr-defined]
        return transport, protocol


def install() -> None:
    replace(asyncio.events, new_event_loop=Loop, set_event_loop=lambda loop: None)
    replace(asyncio, new_event_loop=Loop)
    for kind in (_Task, asyncio.Event, asyncio.Queue, asyncio.StreamWriter):
        hash_in_order(kind)
