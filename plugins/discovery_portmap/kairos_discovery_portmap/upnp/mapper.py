"""Keeps this machine's UPnP mappings at one router. Each change runs in a short-lived child process."""

from __future__ import annotations

import asyncio
import os
import sys
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf

from kairos_core import Address
from kairos_discovery_portmap.client import LIFETIME, LONGEST_REST, SHORTEST_REST
from kairos_discovery_portmap.gateway import Gateway
from kairos_discovery_portmap.messages import InternalPort
from kairos_discovery_portmap.upnp.orders import Order, Ports, Result
from kairos_sdk.host.processes import child_process

TIME_LIMIT = 60.0
"""Seconds for one order, with the start of Python on a slow machine."""

RELEASE_LIMIT = 10.0
"""Seconds that an exiting agent waits until its mappings are deleted. With a lower value, more are left to expire."""

_INHERITED = ("PATH", "HOME", "PYTHONPATH", "PYTHONHOME", "PYTHONUSERBASE", "LD_LIBRARY_PATH")
"""The variables with which Python finds its libraries. Others may hold the token, or a proxy's password."""


async def run_child(order: Order) -> Result:
    """Carry out an order in a child process. A failure is a result too."""
    command = (sys.executable, "-P", "-m", "kairos_discovery_portmap.upnp.child", order.encode().decode())
    environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
    child = child_process(*command, group=True, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, env=environment)
    try:
        async with asyncio.timeout(TIME_LIMIT), child as process:
            assert process.stdout is not None
            return Result.decode(await process.stdout.readline())  # the reader limits the length of a line
    except TimeoutError:
        return Result(refusal="its UPnP service did not answer in time")
    except OSError, ValueError:
        return Result(refusal="the process that sends the UPnP requests could not run")


class UpnpMapper:
    """Compares the wanted ports with the mapped ones. Times are monotonic seconds."""

    protocol = "UPnP"

    def __init__(self, gateway: Gateway, perform: Callable[[Order], Awaitable[Result]] = run_child) -> None:
        self.refusal = ""
        """Why the last order has failed; "" after a success, or if the router has no UPnP."""
        self.has_rested = False
        """Whether the last order has left a port unmapped."""
        self._gateway = gateway
        self._perform = perform
        self._host = ""
        self._ports: Ports = {}  # kept after they expire, since some routers keep them forever
        self._expiry: dict[InternalPort, float] = {}
        self._asked: Sequence[InternalPort] = ()
        self._asked_at = -inf
        self._pause = 0.0
        self._backoff = SHORTEST_REST

    @property
    def granted(self) -> Sequence[tuple[InternalPort, Address]]:
        """All ports that the router forwards, with their external addresses."""
        return [(port, Address(self._host, self._ports[port])) for port in self._expiry]

    def renew_soon(self) -> None:
        """Renew the mappings early, because the router may have restarted or changed its address."""
        if self._ports:
            self._pause = self._backoff = SHORTEST_REST

    async def update(self, wanted: Sequence[InternalPort], now: float) -> None:
        """Add, renew and delete mappings, if that is due. Call this at least once a minute."""
        self._expiry = {port: until for port, until in self._expiry.items() if now < until and port in wanted}
        is_due = now >= self._asked_at + self._pause or (self._expiry and wanted != self._asked)
        unwanted = {port: number for port, number in self._ports.items() if port not in wanted}
        if not (unwanted or (wanted and is_due)):
            return
        add = {port: self._ports.get(port, port.number) for port in wanted}
        result = await self._perform(self._order(add, unwanted))
        mapped = {port: number for port, number in result.ports.items() if port in wanted}
        self._ports = {port: number for port, number in self._ports.items() if port in wanted} | mapped
        self._expiry |= dict.fromkeys(mapped, now + LIFETIME)
        self._host = result.host or self._host
        self._asked = wanted
        self._asked_at = now
        self.refusal = result.refusal
        self.has_rested = len(mapped) < len(wanted)
        if self.has_rested:
            self._pause = min(self._backoff, LIFETIME / 2) if mapped else self._backoff
            self._backoff = min(2 * self._backoff, LONGEST_REST)
        else:
            self._pause = LIFETIME / 2
            self._backoff = SHORTEST_REST

    async def release(self) -> None:
        """Delete all mappings."""
        if self._ports:
            with suppress(TimeoutError):
                async with asyncio.timeout(RELEASE_LIMIT):
                    await self._perform(self._order({}, self._ports))

    def _order(self, add: Ports, delete: Ports) -> Order:
        return Order(gateway=self._gateway.address, own=self._gateway.own, add=add, delete=delete)
