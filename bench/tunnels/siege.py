"""Sets up the flood benchmark: two agents, and a third machine that floods the second agent. Reads its counters."""

from __future__ import annotations

import asyncio
import base64
import json
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from arena.meters import cpu_seconds

from kairos_app.api.client import ApiClient
from kairos_testing.agents import SOCKET
from kairos_testing.lab import LabError, Machine, Process
from tunnels import trials
from tunnels.testbed import CABLE, Testbed
from tunnels.tunnel import Ours, data_plane

SPOOF = str(Path(__file__).with_name("spoof.py"))
SOURCES = "10.66.0.0/16"
"""The range of spoofed sources. It is routed to the attacker's machine, which discards the replies."""
SINK = 9
"""The target port of the `control` condition (discard, RFC 863)."""
SETTLE = 1.0
"""Seconds of flood before measuring, for the target to detect it and the attacker to reach its rate."""
UPKEEP = 6.0
"""Seconds within which an agent refreshes its data plane's counters."""
START_TIMEOUT = 15.0


@dataclass(frozen=True, slots=True)
class Flood:
    """The flood's frames per second and number of sources."""

    rate: int
    sources: int


@dataclass(slots=True)
class Siege:
    """The machines of the flood benchmark: two agents, and an attacker that floods the second agent.

    `rates` lists the flood rates that were reached. `frames` counts the sent frames for each test condition.
    """

    bed: Testbed
    ours: Ours
    attacker: Machine
    flood: Flood
    rates: list[float] = field(default_factory=list)
    frames: Counter[str] = field(default_factory=Counter)

    async def measure(self, test: str, seconds: float) -> trials.Sample:
        """Run one test, and measure the CPU time of the flooded agent's data plane. Raises LabError."""
        plane = await data_plane(self.ours.daemons[1])
        before = cpu_seconds(plane)
        sample = await trials.measure(test, self.bed, self.ours, (), seconds)
        return replace(sample, cpu=cpu_seconds(plane) - before)

    @asynccontextmanager
    async def attack(self, condition: str) -> AsyncIterator[None]:
        """Run the attacker for the duration of the context.

        With the condition `flood`, it sends to the VPN port. With `control`, it sends to a port that is never read.
        With `quiet`, it sends nothing.
        """
        if condition == "quiet":
            yield
            return
        target = self.bed.two
        member = self.member()
        port = SINK if condition == "control" else int(member["endpoint"].rpartition(":")[2])
        mac = (await target.run("cat", f"/sys/class/net/{CABLE}/address")).stdout.strip()
        words = (CABLE, mac, target.ipv4, str(port), base64.b64decode(member["key"]).hex())
        limits = (str(self.flood.sources), str(self.flood.rate))
        attack = await self.attacker.start(sys.executable, "-I", SPOOF, "flood", *words, *limits, log=f"{time.time()}")
        try:
            await _begun(attack)
            yield
        finally:
            await attack.kill(signal.SIGTERM)
        told = json.loads(attack.last_lines(1))
        self.rates.append(told["sent"] / told["seconds"])
        self.frames[condition] += told["sent"]

    async def age(self) -> float:
        """Return the VPN session's age, from the first agent's latest statistics. Raises LabError."""
        deadline = time.monotonic() + START_TIMEOUT
        while (age := self.member()["handshake"]) is None:
            if time.monotonic() > deadline:
                raise LabError("the first agent has no VPN session with the node under attack")
            await asyncio.sleep(0.1)
        return float(age)

    def member(self) -> Mapping[str, Any]:
        """Return what the first agent knows about the flooded agent: its key, endpoint and VPN session age."""
        client = ApiClient(f"unix://{self.bed.one.path(SOCKET)}", {})
        [member] = client.get("networks", "vpn")["members"]
        found: Mapping[str, Any] = member
        return found

    async def drops(self) -> dict[str, int]:
        """Return the flooded agent's counters of dropped VPN packets, by reason."""
        await asyncio.sleep(UPKEEP)
        status = await self.ours.agents[1].status() or {}
        return {name: count for name, count in status.get("drops", {}).items() if name.startswith("vpn_")}


async def _begun(attack: Process) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while "begun" not in attack.last_lines():
        if not attack.is_running or time.monotonic() > deadline:
            raise LabError(f"the process that floods the node with packets did not start: {attack.last_lines(3)}")
        await asyncio.sleep(0.05)
    await asyncio.sleep(SETTLE)
