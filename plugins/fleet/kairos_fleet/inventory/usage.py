"""Measures this machine's resource usage, and asks other machines for theirs. Nothing runs without a request.

{"request": "usage"}     the caller, which may be any member
{"uptime", "cpu", …}     the machine; see NUMBERS
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_core import JobHost, KairosError, PeerId
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_fleet.messages import Message, ask
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.text import clean

REUSE = 4.0
"""Seconds for which a result is reused. This limits the work that members and API clients can cause."""

KUBERNETES_REUSE = 15.0
"""Seconds for which the Node's conditions and the pod count are reused. Each refresh sends two API requests."""

SHORTEST_INTERVAL = 0.5
"""Seconds over which the CPU usage and the traffic rates are averaged, at least. A request waits that long."""

LONGEST_INTERVAL = 30.0
"""Seconds after which the previous sample is too old for that average, and a new one is taken."""

KUBERNETES_TIMEOUT = 3.0
"""Seconds to wait for the Kubernetes API. It is below TIMEOUT, so that the rest of the answer arrives in time."""

TIMEOUT = 6.0
"""Seconds to wait for another machine's whole answer."""

MAX_PEERS = 32
"""Machines that are asked at the same time."""

MAX_CONDITIONS = 16
"""Conditions of a Node that are kept of another machine's answer."""

NUMBERS = (
    *("uptime", "cpu", "memory_used", "memory_total", "disk_used", "disk_total"),
    *("receive_rate", "send_rate", "pods"),
)
"""The numbers of an answer, in seconds, bytes and bytes per second. `cpu` is between 0 and 1."""


@dataclass(frozen=True, slots=True)
class Counters:
    """The kernel's counters at one time: CPU ticks, and the bytes of the LAN interfaces. Source: proc(5)."""

    at: float
    busy: int
    idle: int
    received: int
    sent: int

    @classmethod
    def read(cls) -> Counters:
        with open("/proc/stat") as file:
            ticks = [int(word) for word in file.readline().split()[1:9]]  # later columns are counted twice
        links = [line.replace(":", " ").split() for line in Path("/proc/net/dev").read_text().splitlines()[2:]]
        links = [link for link in links if is_lan_interface(link[0])]
        # A bridge, bond or VLAN counts the same packets as the interface below it.
        links = [link for link in links if not any(Path("/sys/class/net", link[0]).glob("lower_*"))] or links
        idle = ticks[3] + ticks[4]
        received, sent = (sum(int(link[column]) for link in links) for column in (1, 9))
        return cls(time.monotonic(), sum(ticks) - idle, idle, received, sent)

    def rates_since(self, before: Counters) -> dict[str, float]:
        """Return the CPU usage and the traffic rates since an earlier reading."""
        seconds = self.at - before.at
        busy = self.busy - before.busy
        idle = max(0, self.idle - before.idle)
        return {
            "cpu": round(busy / max(1, busy + idle), 3),
            "receive_rate": round(max(0, self.received - before.received) / seconds),
            "send_rate": round(max(0, self.sent - before.sent) / seconds),
        }


class Usage:
    """Provides the resource usage of this machine and of its peers."""

    def __init__(self, host: JobHost) -> None:
        self._host = host
        self._slots = asyncio.Semaphore(MAX_PEERS)
        self._counters: Counters | None = None
        self._results: dict[object, tuple[float, asyncio.Future[Message]]] = {}

    async def of(self, peer: PeerId) -> Message:
        """Return a machine's validated resource usage, or `{"error": TEXT}`."""
        if not self._host.is_online(peer):
            return {"error": "the machine is offline"}
        return await self._shared(peer, REUSE, lambda: self._fetch(peer))

    async def _shared(self, key: object, seconds: float, produce: Callable[[], Awaitable[Message]]) -> Message:
        """Call `produce`, and cache its result for `seconds`. Concurrent callers share one call."""
        now = time.monotonic()
        self._results = {name: each for name, each in self._results.items() if now < each[0] or not each[1].done()}
        if key not in self._results:
            self._results[key] = now + seconds, asyncio.ensure_future(produce())
        return await asyncio.shield(self._results[key][1])

    async def _fetch(self, peer: PeerId) -> Message:
        try:
            async with asyncio.timeout(TIMEOUT):
                if peer == self._host.me.peer:
                    return _validated(await self._measure())
                async with self._slots:
                    return _validated(await ask(self._host, peer, {"request": "usage"}))
        except TimeoutError:
            return {"error": f"the machine has not answered within {TIMEOUT:.0f} s"}
        except KairosError as error:
            return {"error": str(error)}

    async def _measure(self) -> Message:
        if self._host.engine is None:  # a workstation does not tell members about itself
            raise OperationError("the machine runs no Kubernetes, so it reports no usage")
        with disk_errors("read the machine's resource usage"):
            before = self._counters
            if before is None or time.monotonic() > before.at + LONGEST_INTERVAL:
                before = Counters.read()
            node = await self._shared("kubernetes", KUBERNETES_REUSE, self._describe_node)
            await asyncio.sleep(before.at + SHORTEST_INTERVAL - time.monotonic())
            self._counters = Counters.read()
            return {**self._counters.rates_since(before), **_levels(self._host.state_directory), **node}

    async def _describe_node(self) -> Message:
        with suppress(KairosError, TimeoutError):
            async with asyncio.timeout(KUBERNETES_TIMEOUT):
                return await self._host.engine.describe_node() if self._host.engine else {}
        return {}


def _levels(directory: Path) -> dict[str, float]:
    """Return the uptime, the memory, and the space of the file system that holds a directory."""
    memory = {line.split()[0]: int(line.split()[1]) * 1024 for line in Path("/proc/meminfo").read_text().splitlines()}
    disk = shutil.disk_usage(directory)
    return {
        "uptime": round(time.clock_gettime(time.CLOCK_BOOTTIME)),
        "memory_used": memory["MemTotal:"] - memory["MemAvailable:"],
        "memory_total": memory["MemTotal:"],
        "disk_used": disk.used,
        "disk_total": disk.used + disk.free,  # as in df(1), without the blocks that are reserved for root
    }


def _validated(answer: Message) -> Message:
    """Sanitize a machine's resource usage report: shorten long texts, and set missing or invalid numbers to None."""
    numbers: dict[str, Any] = {name: answer.get(name) for name in NUMBERS}
    for name, value in numbers.items():
        if type(value) not in (int, float) or not 0 <= value <= (1 if name == "cpu" else 1 << 53):
            numbers[name] = None
    listed = found[:MAX_CONDITIONS] if isinstance(found := answer.get("conditions"), list) else []
    conditions = [
        {key: clean(each.get(key), 200) for key in ("type", "status", "message")}
        for each in listed
        if isinstance(each, dict)
    ]
    return {**numbers, "conditions": conditions}
