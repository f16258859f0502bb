"""A simulated machine's disk: its identity, its promises, its ledger. It survives crashes, and is lost on request."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any

from kairos_core.cluster.durable_state import DurableState
from kairos_core.crypto.identity import Identity
from kairos_core.node.ready import Place

SAVE_LAG = 0.05
"""Seconds until a change of the ledger is on disk: the store works in a thread of its own. Younger changes survive a
crash or not, by chance. The election's promises are saved before they take effect, and never lag."""


@dataclass
class SimulatedDisk:
    """The content of a machine's disk, for its next start."""

    identity: Identity
    durable: DurableState
    entries: dict[Place, bytes] = field(default_factory=dict, repr=False)
    orders: list[bytes] = field(default_factory=list, repr=False)
    roll: Mapping[str, Any] | None = None
    has_kubernetes: bool = False
    _previous: DurableState | None = None
    _young: deque[tuple[float, Place, bytes | None]] = field(default_factory=deque, repr=False)  # with the old bytes

    def save(self, durable: DurableState) -> None:
        """Save the durable state. On return it is on disk (fsync), unless the disk lies."""
        if durable != self.durable:
            self._previous, self.durable = self.durable, durable

    def write(self, changes: Mapping[Place, bytes | None], now: float) -> None:
        """Save changes of the ledger within SAVE_LAG seconds; None deletes."""
        while self._young and self._young[0][0] < now - SAVE_LAG:
            self._young.popleft()
        for place, raw in changes.items():
            self._young.append((now, place, self.entries.get(place)))
            self._put(place, raw)

    def power_off(self, now: float, random: Random) -> None:
        """Lose some of the changes that may not be on disk yet."""
        while self._young:
            moment, place, before = self._young.pop()
            if moment >= now - SAVE_LAG and random.random() < 0.5:
                self._put(place, before)

    def _put(self, place: Place, raw: bytes | None) -> None:
        if raw is None:
            self.entries.pop(place, None)
        else:
            self.entries[place] = raw

    def forget_last_save(self) -> None:
        """Lose the last save of the promises, as on a disk that confirms writes too early."""
        if self._previous is not None:
            self.durable, self._previous = self._previous, None

    def wipe(self, durable: DurableState, identity: Identity | None = None) -> None:
        """Delete all but the identity, or replace that too by `identity`."""
        self.identity = identity or self.identity
        self.durable, self._previous, self.entries, self.has_kubernetes = durable, None, {}, False
        self.orders, self.roll = [], None
        self._young.clear()
