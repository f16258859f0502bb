"""Decides which exits of Kubernetes are this machine's fault. No I/O.

The supervisor's counter is compared between two moments at which Kubernetes is ready. A deliberate restart, a rollback
and a reboot do not raise it. A crash loop, which has its own finding, raises it by many, and counts as one exit.
"""

from __future__ import annotations

from dataclasses import dataclass

from kairos_app.builtin.machine_health.faults import KILLED
from kairos_core.interfaces import Exits

AFTERMATH = 120.0
"""Seconds after another master has left or returned in which etcd may still lack a leader, and so k3s its leases."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The counters at a moment when Kubernetes was ready."""

    service: str
    exits: Exits
    oom_kills: int  # of any process, since the boot


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit:
    """An unplanned exit. `status` is as in `Exits`."""

    status: int | None
    is_out_of_memory: bool


class ExitDetector:
    """Finds the exits between readings."""

    def __init__(self) -> None:
        self._last: Reading | None = None
        self._last_at = 0.0
        self._away: frozenset[object] = frozenset()
        self._disturbed_at = float("-inf")

    def note_masters(self, away: frozenset[object], total: int, now: float) -> None:
        """Record which other masters do not serve. One that stays away explains nothing, if the rest have a quorum."""
        if away != self._away or (away and 2 * len(away) >= total):
            self._disturbed_at = now
        self._away = away

    def observe(self, reading: Reading, now: float) -> Exit | None:
        """Return the exit since the last reading, if there was one that this machine is to blame for."""
        last = self._last
        is_disturbed = self._disturbed_at > self._last_at - AFTERMATH
        self._last = reading
        self._last_at = now
        if last is None or last.service != reading.service or reading.exits.count <= last.exits.count:
            return None
        status = reading.exits.status
        is_out_of_memory = status in (KILLED, None) and reading.oom_kills > last.oom_kills
        is_killed = is_out_of_memory or (status is not None and status < 0)
        if is_disturbed and not is_killed:
            return None  # Kubernetes exits by design when it loses a lease
        return Exit(status=status, is_out_of_memory=is_out_of_memory)
