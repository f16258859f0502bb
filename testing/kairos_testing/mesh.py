"""Pings between all machines of a lab, and measures each pair's time to first answer and round-trip time."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Mapping, Set
from contextlib import suppress
from itertools import permutations
from statistics import median

from kairos_testing.lab import LabError, Machine

CONCURRENCY = 8
"""The number of concurrent pings. More finish sooner, but compete for CPU with the measured machines."""

RETRY_PAUSE = 0.1
"""Seconds between retries of a failed pair. This limits the precision of `Mesh.reached`."""
AGAIN = RETRY_PAUSE  # tests of outside plugins import this name

LOST_AFTER = 5.0
"""Seconds until a pair's single ping counts as lost. A lower value mistakes a busy machine for a broken VPN."""

Pair = tuple[Machine, Machine]


class Mesh:
    """Pings from every machine to every other machine, until each pair has had one successful ping."""

    def __init__(self) -> None:
        self.reached: dict[Pair, float] = {}
        """The wall time at which each pair's first ping came back."""
        self._addresses: Mapping[Machine, str] = {}
        self._turns = asyncio.Semaphore(CONCURRENCY)

    def use(self, addresses: Mapping[Machine, str]) -> None:
        self._addresses = addresses

    async def run(self, pairs: Set[Pair] | None = None) -> None:
        """Keep pinging between the machines until every pair in `pairs` has had a reply, or until cancelled."""
        while pairs is None or not pairs <= self.reached.keys():
            waiting = [pair for pair in permutations(self._addresses, 2) if pair not in self.reached]
            await asyncio.gather(*[self._try(*pair) for pair in waiting])
            await asyncio.sleep(RETRY_PAUSE)

    async def _try(self, source: Machine, target: Machine) -> None:
        async with self._turns:
            if await ping(source, self._addresses[target], wait=0.5) is not None:
                self.reached[source, target] = time.time()


async def reach(addresses: Mapping[Machine, str], timeout: float) -> None:
    """Wait until every machine has pinged every other. Raises LabError, which lists the pairs that failed."""
    mesh = Mesh()
    pairs = set(permutations(addresses, 2))
    mesh.use(addresses)
    pinging = asyncio.create_task(mesh.run(pairs))
    await asyncio.wait([pinging], timeout=timeout)
    pinging.cancel()
    with suppress(asyncio.CancelledError):
        await pinging
    if silent := pairs - set(mesh.reached):
        names = ", ".join(sorted(f"{one.name} -> {other.name}" for one, other in silent))
        raise LabError(f"pings between these machines got no reply in {timeout:g} s: {names}")


async def ping(source: Machine, address: str, wait: float = 1.0) -> float | None:
    """Send one ping, and return its round-trip time in milliseconds, or None if there is no answer."""
    output = await source.run("ping", "-n", "-c1", f"-W{wait:g}", address, check=False)
    found = re.search(r"time[=<]([\d.]+) ms", output.stdout)
    return float(found[1]) if found and output.code == 0 else None


async def matrix(addresses: Mapping[Machine, str]) -> dict[Pair, float | None]:
    """Ping between every ordered pair of machines once. Return each round-trip time in milliseconds, or None."""
    turns = asyncio.Semaphore(CONCURRENCY)

    async def one(pair: Pair) -> tuple[Pair, float | None]:
        async with turns:
            return pair, await ping(pair[0], addresses[pair[1]], wait=LOST_AFTER)

    return dict(await asyncio.gather(*map(one, permutations(addresses, 2))))


def median_ms(results: Mapping[Pair, float | None]) -> float | None:
    """Return the median round-trip time of the answered pings, or None if no ping was answered."""
    times = [result for result in results.values() if result is not None]
    return round(median(times), 3) if times else None
