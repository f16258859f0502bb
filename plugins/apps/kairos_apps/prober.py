"""Probes each host from the acting master, at a low rate, and decides which failures are lasting."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

from kairos_apps.listing import HEALTH, WORKLOAD_HEALTH, outages_in
from kairos_apps.probes import Outcome, Probe, ProbeClient, Reach, node_addresses
from kairos_core import JobHost

TIME_PER_HOST = 3.0
"""Seconds between two rounds of probes, for each host. A shorter time finds an outage sooner, and costs more CPU."""

MIN_INTERVAL = 120.0
"""Seconds between two rounds with few hosts. Each probe adds a line to the application's log."""

MAX_INTERVAL = 600.0
"""Seconds between two rounds with many hosts. An outage is then still reported within 20 minutes."""

FIRST_DELAY = 5.0
"""Seconds from a host's first ready pod to its first probe. Traefik loads changes every two seconds."""

RETRY = 60.0
"""Seconds between two probes of a host that fails."""

FAILURES = 3
"""Failed probes in a row that make an outage."""

STAGGER = 0.25
"""Seconds after which the next probe starts beside a slow one. This also limits the number of open connections."""


@dataclass(slots=True)
class _Target:
    probe: Probe
    due: float
    last: Outcome | None = None
    failures: int = 0
    reason: str = ""
    misses: int = 0  # probes in a row without a connection
    reach: Reach = Reach.UNTESTED


class Prober:
    """`changed` gets each host whose `failure_of` or `reach_of` has changed."""

    def __init__(self, host: JobHost, changed: Callable[[str], None]) -> None:
        self._host = host
        self._changed = changed
        self._client = ProbeClient()
        self._targets: dict[str, _Target] = {}
        self._next_round = -math.inf
        self._rescheduled = asyncio.Event()
        self._take_over_outages()

    def want(self, name: str, probe: Probe | None) -> None:
        """Set the probe of a host. With None, stop probing it, and forget its failure."""
        known = self._targets.get(name)
        if probe is None:
            self._targets.pop(name, None)
        elif known and (known.probe.path, known.probe.has_service) == (probe.path, probe.has_service):
            known.probe = probe
        else:
            self._targets[name] = _Target(probe, time.monotonic() + FIRST_DELAY)
            self._rescheduled.set()

    def failure_of(self, name: str) -> str:
        """Return how the page of a host keeps failing, or ""."""
        return self._targets[name].reason if name in self._targets else ""

    def reach_of(self, name: str) -> Reach:
        """Return whether the ingress controller of a host accepts connections. Only lasting failures count."""
        return self._targets[name].reach if name in self._targets else Reach.UNTESTED

    async def run(self) -> None:
        """Work until cancelled."""
        async with AsyncExitStack() as stack:
            stack.callback(self._client.close)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            while True:
                self._rescheduled.clear()
                if not self._host.is_acting_master:
                    await self._stand_by()
                    self._take_over_outages()
                await self._start_due_probes(tasks)
                self._client.close()
                due = min((each.due for each in self._targets.values()), default=math.inf)
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if due == math.inf else due - time.monotonic()):
                        await self._rescheduled.wait()

    async def _stand_by(self) -> None:
        """Wait until this master acts. Its failures stay for a while, so that the next master can take them over."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY):
                await self._host.wait_until(lambda: self._host.is_acting_master)
                return
        for name, target in self._targets.items():
            self._targets[name] = _Target(target.probe, time.monotonic())
            if target.reason or target.reach is not Reach.UNTESTED:
                self._changed(name)
        await self._host.wait_until(lambda: self._host.is_acting_master)

    async def _start_due_probes(self, tasks: asyncio.TaskGroup) -> None:
        now = time.monotonic()
        due = [(name, target) for name, target in self._targets.items() if target.due <= now]
        if not due:
            return
        if now >= self._next_round:  # one round for all hosts costs much less CPU time than waking up for each
            self._next_round = now + min(max(TIME_PER_HOST * len(self._targets), MIN_INTERVAL), MAX_INTERVAL)
        self._client.nodes = node_addresses(self._host.me, self._host.cluster_members())
        for name, target in due:
            if self._targets.get(name) is target:
                target.due = math.inf
                await asyncio.wait([tasks.create_task(self._probe(name, target))], timeout=STAGGER)

    async def _probe(self, name: str, target: _Target) -> None:
        began = time.monotonic()
        if name in self._inherited:
            self._inherited.remove(name)
            target.failures = FAILURES
        if name in self._inherited_misses:
            self._inherited_misses.remove(name)
            target.misses = FAILURES
        # An application may count a GET as a visit, but some hang up on a HEAD. So GET only confirms an outage.
        outcome = await self._head(target)
        is_lasting = target.failures + 1 >= FAILURES
        if outcome and outcome.is_failure and is_lasting:
            outcome = await self._client.request(target.probe, "GET", outcome.scheme)
        if outcome:
            target.last = outcome
            target.failures = target.failures + 1 if outcome.is_failure else 0
            reason = f"its page {target.probe.path.partition('?')[0]} {outcome}"  # a query may have a secret
            self._set_reason(name, target, reason if outcome.is_failure and is_lasting else "")
        self._set_reach(name, target, Reach.OPEN if outcome else await self._client.reach(target.probe))
        target.due = began + RETRY if target.failures or target.misses else self._next_round
        self._rescheduled.set()

    async def _head(self, target: _Target) -> Outcome | None:
        last = target.last
        if last is None:
            return await self._client.request(target.probe, "HEAD", "http")
        has_worked = not last.is_failure and not last.may_be_wrong_scheme
        if has_worked and await self._client.is_unchanged(target.probe, last):
            return last
        return await self._client.request(target.probe, "HEAD", last.scheme)

    def _set_reason(self, name: str, target: _Target, reason: str) -> None:
        if reason != target.reason:
            target.reason = reason
            self._changed(name)

    def _set_reach(self, name: str, target: _Target, reach: Reach) -> None:
        target.misses = target.misses + 1 if reach in (Reach.SILENT, Reach.REFUSED) else 0
        if 0 < target.misses < FAILURES:
            reach = Reach.UNTESTED
        if reach is not target.reach:
            target.reach = reach
            self._changed(name)

    def _take_over_outages(self) -> None:
        """These outages continue at the first failure."""
        self._inherited = self._read_outages(WORKLOAD_HEALTH)
        self._inherited_misses = self._inherited | self._read_outages(HEALTH)

    def _read_outages(self, topic: str) -> set[str]:
        """Return the hosts that any master names as down, even an offline one."""
        masters = self._host.cluster.masters if self._host.cluster else ()
        entries = (entry for peer, entry in self._host.cluster_entries(topic).items() if peer in masters)
        return {each.host for entry in entries for each in outages_in(entry) if each.state == "down"}
