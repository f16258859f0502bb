"""The job that watches this machine, publishes its faults, and shows those of the others."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from kairos_app.builtin.machine_health import voltage
from kairos_app.builtin.machine_health.disks import DiskProbe
from kairos_app.builtin.machine_health.exits import Exit, ExitDetector, Reading
from kairos_app.builtin.machine_health.faults import (
    MANY_EXITS,
    TOPIC,
    DiskFault,
    Incidents,
    clock_findings,
    findings_of,
)
from kairos_app.install.trial import Trial
from kairos_core import Engine, EngineError, EngineState, Finding, Job, JobHost, Severity
from kairos_core.cluster.machine_names import safe_name, unique_names
from kairos_sdk.findings import OTHER_MACHINES
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.peers.entries import publish_entry

INTERVAL = 20.0
"""Seconds between two checks of the disks and of the exits. A longer pause delays the report."""

LATE_DRIVER = 60.0
"""Seconds after which the sensor is looked for once more, because its driver may load after the agent has started."""

UNDERVOLTAGE_STEP = 3600.0
"""Seconds for which further undervoltage is the same incident. Each incident is sent to every member."""

CLOCK_STEP = 60.0
"""Seconds by which the clock must have been set before the times in the entry are corrected."""

MAX_OTHERS = 10
"""Findings about other machines. With more, the cause is probably one that they share."""


class MachineHealthJob(Job):
    """Keeps the incidents only in its ledger entry, which outlives the agent even if the disk has failed."""

    def __init__(self) -> None:
        self._host: JobHost | None = None
        self._disks: Mapping[str, DiskFault] = {}
        self._exits = Incidents(limit=MANY_EXITS)
        self._last_exit: Mapping[str, Any] = {}
        self._undervoltage = Incidents(limit=1)
        self._origin = 0.0  # the Unix time at which the monotonic clock was 0
        self._entry: dict[str, Any] = {}

    def examine(self) -> Sequence[Finding]:
        if (host := self._host) is None:
            return ()
        me = host.me
        own = findings_of(safe_name(me.name, me.peer), self._entry)
        others = sorted(_of_other_machines(host), key=lambda each: each.verdict is not Severity.WRONG)
        return [*own, *islice(others, MAX_OTHERS)]

    async def run(self, host: JobHost) -> None:
        self._host = host
        if host.is_bridge:
            return
        self._restore(host)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_disks(host))
            tasks.create_task(self._watch_voltage(host))
            if host.engine is not None:
                tasks.create_task(self._watch_exits(host, host.engine))

    def _restore(self, host: JobHost) -> None:
        entry = host.cluster_entries(TOPIC).get(host.me.peer, {})
        now = self._follow_clock(host)
        exits = entry.get("exits")
        self._exits = self._exits.restored(exits, self._origin, now)
        self._undervoltage = self._undervoltage.restored(entry.get("undervoltage"), self._origin, now)
        if isinstance(exits, Mapping):
            self._last_exit = {name: exits.get(name) for name in ("status", "out_of_memory")}

    def _follow_clock(self, host: JobHost) -> float:
        """Return the monotonic time, and note if the clock was set. A Raspberry Pi boots with a wrong one."""
        now = time.monotonic()
        origin = time.time() + host.clock_offset - now
        if abs(origin - self._origin) > CLOCK_STEP:
            self._origin = origin
        return now

    def _publish(self, host: JobHost) -> None:
        now = self._follow_clock(host)
        self._exits = self._exits.at(now)
        self._undervoltage = self._undervoltage.at(now)
        entry: dict[str, Any] = {}
        if self._disks:
            entry["disks"] = {point: fault.value for point, fault in self._disks.items()}
        if self._exits.count:
            entry["exits"] = {**self._exits.to_entry(self._origin), **self._last_exit}
        if self._undervoltage.count:
            entry["undervoltage"] = self._undervoltage.to_entry(self._origin)
        if host.clock_offset:
            known = self._entry.get("clock", 0)
            entry["clock"] = known if abs(host.clock_offset - known) < CLOCK_STEP else round(host.clock_offset)
        self._entry = entry
        publish_entry(host, TOPIC, entry or None)

    async def _watch_disks(self, host: JobHost) -> None:
        probe = DiskProbe()
        lock = host.state_directory / "lock"  # every agent has this file, and the test of a file writes nothing
        while True:
            of_engine = host.engine.data_directories() if host.engine else ()
            self._disks = await probe.check([lock, *of_engine])
            self._publish(host)
            await asyncio.sleep(INTERVAL)

    async def _watch_voltage(self, host: JobHost) -> None:
        if (alarm := voltage.find_alarm()) is None:
            await asyncio.sleep(LATE_DRIVER)
            alarm = voltage.find_alarm()
        while alarm is not None:
            now = time.monotonic()
            is_known = any(now - each < UNDERVOLTAGE_STEP for each in self._undervoltage.times)
            if not is_known and voltage.is_set(alarm):
                self._undervoltage = self._undervoltage.with_another(now)
                self._publish(host)
            await asyncio.sleep(voltage.INTERVAL)

    async def _watch_exits(self, host: JobHost, engine: Engine) -> None:
        detector = ExitDetector()
        await host.wait_until(lambda: host.engine_state is EngineState.READY)
        while True:
            state = host.engine_state
            _note_masters(host, detector)
            if state is EngineState.READY and (reading := await _read(engine)):
                found = detector.observe(reading, time.monotonic())
                # A change that is being tested is rolled back if Kubernetes fails with it.
                if found and not await asyncio.to_thread(lambda: Trial(host.state_directory).is_open):
                    self._count(host, found)
            await _wait_for_change(host, state)

    def _count(self, host: JobHost, found: Exit) -> None:
        self._exits = self._exits.with_another(time.monotonic())
        self._last_exit = {"status": found.status, "out_of_memory": found.is_out_of_memory}
        self._publish(host)


async def _wait_for_change(host: JobHost, state: EngineState) -> None:
    """Wait for the next check, or until Kubernetes leaves a state. Its supervisor can restart it unnoticed."""
    with suppress(TimeoutError):
        async with asyncio.timeout(INTERVAL):
            await host.wait_until(lambda: host.engine_state is not state)


def _note_masters(host: JobHost, detector: ExitDetector) -> None:
    masters = host.cluster.masters if host.cluster else frozenset()
    others = masters - {host.me.peer}
    reports = host.cluster_entries("reports") if others else {}
    serving = {peer for peer in others if host.is_alive(peer) and reports.get(peer, {}).get("engine") == "ready"}
    detector.note_masters(others - serving, len(masters), time.monotonic())


async def _read(engine: Engine) -> Reading | None:
    try:
        service = await engine.service()
        if service is None:
            return None
        exits = await service.exits()
    except EngineError, OSError:  # the engine's status reports that
        return None
    oom_kills = re.search(r"^oom_kill (\d+)$", read_or_empty(Path("/proc/vmstat")), re.MULTILINE)
    return Reading(service=service.name, exits=exits, oom_kills=int(oom_kills[1]) if oom_kills else 0)


def _of_other_machines(host: JobHost) -> Iterator[Finding]:
    """Yield the faults of the other machines that answer."""
    me = host.me.peer
    entries = {peer: each for peer, each in host.cluster_entries(TOPIC).items() if peer != me and host.is_online(peer)}
    names = unique_names({each.peer: each.name for each in host.cluster_members()}) if entries else {}
    for peer in sorted(entries.keys() & names.keys(), key=names.__getitem__):
        found = (*findings_of(names[peer], entries[peer]), *clock_findings(names[peer], entries[peer]))
        yield from (replace(each, check=OTHER_MACHINES) for each in found)
