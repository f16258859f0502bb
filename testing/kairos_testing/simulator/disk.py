"""A simulated disk with a machine's identity, durable state and ledger. It survives crashes and can be wiped."""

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
"""Seconds until a ledger change is on disk, since the store writes in its own thread. A crash loses newer changes at
random. The election's durable state is saved before it takes effect, and never lags."""


@dataclass
class SimulatedDisk:
    """The data on a machine's disk, which it reads at its next start."""

    identity: Identity
    durable: DurableState
    entries: dict[Place, bytes] = field(default_factory=dict, repr=False)
    orders: list[bytes] = field(default_factory=list, repr=False)
    roll: Mapping[str, Any] | None = None
    has_kubernetes: bool = False
    datastore: str | None = None  # the control plane's data; see `datastore_of`
    is_api_stopped: bool = False  # the API server does not start with the machine
    _previous: DurableState | None = None
    _young: deque[tuple[float, Place, bytes | None]] = field(default_factory=deque, repr=False)  # with the old bytes

    def save(self, durable: DurableState) -> None:
        """Save the durable state, as with fsync. Only `forget_last_save` can undo it."""
        if durable != self.durable:
            self._previous = self.durable
            self.durable = durable

    def write(self, changes: Mapping[Place, bytes | None], now: float) -> None:
        """Save ledger changes, which reach the disk within SAVE_LAG seconds. A value of None deletes the entry."""
        while self._young and self._young[0][0] < now - SAVE_LAG:
            self._young.popleft()
        for place, raw in changes.items():
            self._young.append((now, place, self.entries.get(place)))
            self._put(place, raw)

    def power_off(self, now: float, random: Random) -> None:
        """Simulate a power cut: lose some of the changes that may not have reached the disk yet."""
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
        """Undo the last save of the durable state, like a disk that acknowledges writes too early."""
        if self._previous is not None:
            self.durable = self._previous
            self._previous = None

    def wipe(self, durable: DurableState, identity: Identity | None = None) -> None:
        """Erase the disk except for the node's identity. If `identity` is given, it replaces the old one."""
        self.identity = identity or self.identity
        self.durable = durable
        self._previous = None
        self.entries = {}
        self.has_kubernetes = False
        self.orders = []
        self.roll = None
        self.datastore = None
        self._young.clear()
