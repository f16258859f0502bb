"""The signed order of a rollout: what the machines should have, and in which sequence. No I/O.

A cluster has at most one order of each kind. It is the signed value `rollout/CLUSTER/KIND`, so a newer one replaces it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from enum import StrEnum
from functools import cached_property
from typing import Any

from kairos_core import PeerId

KEY_LENGTH = 11
"""Characters of a peer ID that name a machine in an order: 64 bits, and over 1,000 machines fit into one order."""

MAX_SIZE = 15_000
"""Bytes of a new order. A signed order holds 16,000; the rest is for its signature, and for skipping 60 machines."""


def prefix(cluster: str) -> str:
    """Return the common prefix of the keys under which a cluster's rollout orders are stored."""
    return f"rollout/{cluster}/"


def key_of(peer: PeerId) -> str:
    """Return the shortened peer ID that identifies a machine in a rollout order."""
    return str(peer)[-KEY_LENGTH:]


class Mode(StrEnum):
    """Whether a rollout should run, pause or abort. Machines that are already being changed always finish."""

    RUNNING = "running"
    PAUSED = "paused"
    ABORTED = "aborted"


@dataclass(frozen=True, kw_only=True)
class Order:
    """A signed rollout. `target` is the desired state, in a format set by `kind`; `previous` is the state for an undo.

    Each of the `batches` has the keys of machines that take a turn together, separated by spaces. With `is_lasting`,
    the order also applies to machines that join later. With `masters_first`, no worker changes before all masters have.
    `attempt` increases when the operator resumes a halted rollout. `source` is the peer ID of the first member that has
    the order's files. `has_completed` records that the rollout was complete when the operator paused or aborted it.
    An order with an `origin` belongs to the restore with that ID, and has no effect unless that restore happens.
    With `ignore_budgets`, drains stop pods despite their disruption budgets.
    """

    kind: str
    id: str
    title: str
    time: int
    batches: tuple[str, ...]
    target: Mapping[str, Any] = field(default_factory=dict, repr=False)
    previous: Mapping[str, Any] | None = field(default=None, repr=False)
    mode: Mode = Mode.RUNNING
    attempt: int = 1
    skipped: str = ""
    source: str = ""
    is_lasting: bool = False
    masters_first: bool = False
    needs_backup: bool = False
    canary: bool = False
    has_completed: bool = False
    origin: str = ""
    ignore_budgets: bool = False

    @cached_property
    def positions(self) -> Mapping[str, int]:
        """Maps each machine's shortened peer ID to the number of its batch in this rollout."""
        skipped = set(self.skipped.split())
        return {key: at for at, batch in enumerate(self.batches) for key in batch.split() if key not in skipped}

    def is_planned(self, peer: PeerId) -> bool:
        """Return True if the machine is in one of the batches, and the operator has not skipped it."""
        return key_of(peer) in self.positions

    def applies_to(self, peer: PeerId) -> bool:
        """Return True if this rollout must change the machine."""
        return self.is_planned(peer) or (self.is_lasting and not self.is_skipped(peer))

    def is_skipped(self, peer: PeerId) -> bool:
        """Return True if the operator has left the machine out."""
        return key_of(peer) in self.skipped.split()

    def belongs_to(self, origin: str) -> bool:
        """Return True if this order is part of the restore with the ID `origin`."""
        return bool(origin) and self.origin == origin

    @property
    def size(self) -> int:
        """An estimate of the bytes that the order takes when it is signed, without the signature and the key."""
        rest = json.dumps(self.to_json() | {"batches": []}, separators=(",", ":"))
        return len(rest) + sum(len(batch) + 2 for batch in self.batches)

    def to_json(self) -> dict[str, Any]:
        """Return the order in JSON types."""
        return {**asdict(self), "batches": list(self.batches), "mode": self.mode.value}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Order:
        """Parse a rollout order from JSON, ignoring unknown keys. Raises KeyError, TypeError or ValueError."""
        known = {each.name: value[each.name] for each in fields(cls) if each.name in value}
        known.update(batches=tuple(value["batches"]), mode=Mode(value["mode"]))
        order = cls(**known)
        texts = (order.kind, order.id, order.title, order.skipped, order.source, order.origin, *order.batches)
        if not (
            all(isinstance(each, str) for each in texts)
            and all(type(each) is int and 0 <= each < 1 << 53 for each in (order.time, order.attempt))
            and isinstance(order.ignore_budgets, bool)
            and isinstance(order.target, Mapping)
            and isinstance(order.previous, Mapping | None)
        ):
            raise TypeError("a field of the rollout request has an unknown format")
        return order


def read_orders(values: Mapping[str, Any]) -> dict[str, Order]:
    """Parse the signed rollout orders under `prefix`. Return them by kind, oldest first. Skips unknown formats."""
    orders = []
    for kind, value in values.items():
        with suppress(KeyError, TypeError, ValueError):
            if (order := Order.from_json(value)).kind == kind:
                orders.append(order)
    return {order.kind: order for order in sorted(orders, key=lambda order: (order.time, order.kind))}
