"""Runs inside a bridge that was started on demand: reports its contact with nodes, and stops it when it is idle.

`kairos_app.api.on_demand` describes the files that it shares with commands.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kairos_app.api.on_demand import IDLE_VARIABLE, QUIET_TIME, hold, is_held
from kairos_app.api.server import Served
from kairos_app.control.machine_contact import catch_up
from kairos_app.load_balancer.failover import Failover
from kairos_core.agent.agent import Node
from kairos_core.errors import ConfigError, StoreError
from kairos_core.host.files import write_whole
from kairos_core.interfaces.job import Member
from kairos_core.ledger.buckets import ORDERS, Policy, policy_of
from kairos_core.model import PeerId
from kairos_core.runtime.clock import wait_until_set
from kairos_core.runtime.relay_search import confirm_alive
from kairos_sdk.host.blocking import finish_in_thread

logger = logging.getLogger(__name__)

IDLE = 600
"""Seconds without use after which the bridge stops. A higher value saves more starts, and holds its memory longer."""

DELIVERY = 15.0
"""Seconds of contact with a node after which a ledger entry counts as delivered. Gossip takes milliseconds, and
anti-entropy repairs a loss within a few seconds."""

ROLL_CALL = 1.0
"""Seconds that commands wait for the other nodes after the first has answered. Until then, those look offline."""

REMOTE_ROLL_CALL = 5.0
"""The same from another site, where each node needs hole punching."""

DIRECT_ANSWER = 0.2
"""Seconds in which nodes can answer the roll call directly. The others are then pinged through members."""

MAX_INDIRECT = 64
"""Nodes that the roll call pings through members at a time. A higher value sends larger bursts."""

TICK = 0.5


@dataclass(slots=True)
class IdleTimer:
    """Decides when a bridge may stop. It counts ticks, so the time that the machine was asleep does not count."""

    limit: float  # seconds; 0: never stop
    unused: float = 0.0
    undelivered: float = 0.0  # seconds of contact that the last write still needs

    def tick(self, *, is_used: bool, has_contact: bool) -> None:
        """Advance by TICK seconds."""
        self.unused = 0.0 if is_used else self.unused + TICK
        if self.undelivered:
            self.undelivered = max(self.undelivered - TICK, 0.0) if has_contact else DELIVERY

    @property
    def is_over(self) -> bool:
        """Whether the bridge has been unused for long enough, and the nodes have its writes."""
        return 0 < self.limit <= self.unused and not self.undelivered


def idle_limit() -> int:
    """Return the seconds after which an unused bridge stops. Raises ConfigError."""
    text = os.environ.get(IDLE_VARIABLE) or str(IDLE)
    if not text.isdecimal():
        raise ConfigError(f"${IDLE_VARIABLE} is {text!r}, which is not a number of seconds (example: {IDLE}; never: 0)")
    return int(text)


class IdleBridge:
    """The task of a bridge that was started on demand. A job or peer service keeps it running with `is_in_use`."""

    def __init__(self, node: Node, directory: Path, api: Served, failover: Failover) -> None:
        self._node = node
        self._directory = directory
        self._api = api.state
        self._failover = failover
        self._timer = IdleTimer(IDLE)

    async def run(self, stop: asyncio.Event, limit: int) -> None:
        """Return when the bridge has been idle for `limit` seconds, when a command asks it to, or at `stop`."""
        self._timer.limit = limit
        hold(self._directory / "alive.lock")
        async with asyncio.TaskGroup() as tasks:
            others = [tasks.create_task(each) for each in (self._follow_nodes(), self._watch_writes())]
            logger.info("stopping, because %s", await self._wait_for_reason(stop))
            for task in others:
                task.cancel()

    async def _wait_for_reason(self, stop: asyncio.Event) -> str:
        request = self._directory / "stop"
        users = self._directory / "users.lock"
        seen = (0, 0)
        jobs = self._node.parts.jobs.values()
        services = self._node.parts.peer_services.values()
        while not self._timer.is_over:
            if await wait_until_set(stop, TICK):
                return "it has received a signal"
            try:
                before = seen
                seen = (self._api.total_requests, users.stat().st_mtime_ns)
            except OSError:
                return "its directory was deleted, as at a logout"
            has_client = bool(self._api.connections) or is_held(users)
            has_work = any(job.is_in_use for job in jobs) or any(service.is_in_use for service in services)
            is_busy = has_client or has_work or self._failover.is_in_use
            self._timer.tick(is_used=is_busy or seen != before, has_contact=self._has_contact())
            with suppress(OSError):
                if (when := request.read_text()) == "now" or (when and not is_busy and not self._timer.undelivered):
                    return "a command has asked for it"
                if when:  # an empty file is still being written
                    request.unlink()
        return "it is idle"

    async def _watch_writes(self) -> None:
        driver = self._node.driver
        while True:  # a watch ends if it falls behind
            async for entry in driver.watch():
                if entry.author == driver.me and (entry.bucket == ORDERS or policy_of(entry.bucket) is not Policy.OWN):
                    self._timer.undelivered = DELIVERY

    def _nodes(self) -> list[Member]:
        return [each for each in self._node.job_host.members() if not self._node.leases.is_bridge_peer(each.peer)]

    def _has_contact(self) -> bool:
        return any(each.alive for each in self._nodes())

    async def _follow_nodes(self) -> None:
        host = self._node.job_host
        while True:
            await self._search()
            await self._catch_up()
            members = self._node.driver.gossip.membership.alive()
            roll_call = ROLL_CALL if any(map(self._node.lan.has_member, members)) else REMOTE_ROLL_CALL
            await self._call_roll(roll_call)
            self._failover.refresh()
            (self._directory / "searching").unlink(missing_ok=True)
            await host.wait_until(lambda: not self._has_contact())

    async def _search(self) -> None:
        """Tell commands why they should wait, until the bridge has contact with a node."""
        written = None
        while not self._has_contact():
            if (reason := self._node.reconciler.search_reason) != written:
                written = reason
                await self._explain_wait(reason)
            with suppress(TimeoutError):
                async with asyncio.timeout(TICK):
                    await self._node.job_host.wait_until(self._has_contact)

    async def _catch_up(self) -> None:
        """Fetch the whole ledger, because a node counts as alive once its own entry has arrived."""

        async def explain() -> None:
            await asyncio.sleep(QUIET_TIME)
            await self._explain_wait("a node has answered, and is sending the cluster's state")

        async with asyncio.TaskGroup() as tasks:
            explaining = tasks.create_task(explain())
            with suppress(StoreError):  # the node reports a full disk by itself
                await catch_up(self._node)
            explaining.cancel()

    async def _explain_wait(self, reason: str) -> None:
        """Commands wait longer if there is a reason."""
        with suppress(OSError):
            await finish_in_thread(write_whole, self._directory / "searching", reason.encode())

    async def _call_roll(self, timeout: float) -> None:
        """Wait until all nodes count as alive, including those that only another member reaches.

        The wait continues beyond `timeout` while further nodes answer, because these may reach the rest.
        """
        deadline = time.monotonic() + timeout
        await self._wait(self._has_all_nodes, DIRECT_ANSWER)
        while not self._has_all_nodes():
            answered = sum(each.alive for each in self._nodes())
            await self._ping_through_members([each.peer for each in self._nodes() if not each.alive])
            if time.monotonic() >= deadline and sum(each.alive for each in self._nodes()) <= answered:
                return

    async def _ping_through_members(self, peers: list[PeerId]) -> None:
        async with asyncio.TaskGroup() as tasks:
            searches = [tasks.create_task(confirm_alive(self._node.driver, peer)) for peer in peers[:MAX_INDIRECT]]
            await self._wait(self._has_all_nodes, ROLL_CALL)
            for search in searches:
                search.cancel()

    def _has_all_nodes(self) -> bool:
        return self._node.job_host.cluster is not None and all(each.alive for each in self._nodes())

    async def _wait(self, condition: Callable[[], bool], timeout: float) -> None:
        """Poll, because the node's notifications are batched, and a user is waiting."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not condition():  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
