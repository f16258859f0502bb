"""Brings a bridge up to date after its computer has slept, before it answers a command.

Its own timers have stood still, so it would report machines as online that were lost hours ago.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

from kairos_app.control.machine_contact import catch_up, known_machines
from kairos_core.agent.agent import Node
from kairos_core.gossip.membership import MemberState
from kairos_core.gossip.wire import Life
from kairos_sdk.system.processes import seconds_since_boot

SHORTEST_SLEEP = 1.0
"""Seconds of sleep from which a bridge doubts what it knows."""

LONGEST_DELAY = 4.0
"""Seconds by which a request may be delayed. The failure detector needs three to give up a silent machine."""

LOOK = 0.02


class SleepCheck:
    """Notices each sleep of the computer once."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._slept = _seconds_asleep()
        self._checking = asyncio.Lock()

    async def run(self) -> None:
        """After a sleep, fetch the ledger, and wait until each machine has answered or counts as offline."""
        async with self._checking:
            slept = _seconds_asleep()
            if slept - self._slept < SHORTEST_SLEEP:
                return
            self._slept = slept
            with suppress(TimeoutError):
                async with asyncio.timeout(LONGEST_DELAY):
                    await self._refresh()

    async def _refresh(self) -> None:
        driver = self._node.driver
        driver.tick()
        began = driver.replica.now
        for machine in self._machines():
            driver.gossip.probe_now(machine, began)
        driver.flush()
        await catch_up(self._node)
        while self._has_doubts(began):  # noqa: ASYNC110 - an answer sends no event
            await asyncio.sleep(LOOK)

    def _has_doubts(self, since: float) -> bool:
        return any(each.heard < since and each.life is not Life.DEAD for each in self._machines())

    def _machines(self) -> list[MemberState]:
        members = self._node.driver.gossip.membership.members
        return [members[peer] for peer in known_machines(self._node) if peer in members]


def _seconds_asleep() -> float:
    return seconds_since_boot() - time.monotonic()
