"""The output of the node's state machine: what its driver must save, send and do.

A driver fetches one `Ready` after each input, and starts its parts in that order. Safety does not depend on the driver:
anything that requires a save is in a later `Ready`, which the node creates only after the driver has confirmed the
save. So a save may be slow or fail while gossip continues.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any

from kairos_core.ledger.entry import Entry
from kairos_core.model import Address, PeerId

if TYPE_CHECKING:
    from kairos_core.cluster.actions import Actions
    from kairos_core.cluster.durable_state import DurableState
    from kairos_core.node.dialer import Dial

Place = tuple[str, str]
"""The bucket and the key of an entry."""


class Level(IntEnum):
    """The severity of a log line. The values match the levels of Python's `logging` module."""

    INFO = 20
    WARNING = 30
    ERROR = 40


@dataclass(slots=True, repr=False)
class Ready:
    """The work that the node's I/O driver must do, collected from all inputs since the driver last asked."""

    # 1. Persist.
    durable: DurableState | None = None
    """Promises and votes to save with fsync; then call `Reconciler.saved` or `Reconciler.save_failed`."""
    orders: list[bytes] | None = None
    """All signed orders, to save; save those that arrive meanwhile too, and then call `SignedOrders.saved`."""
    roll: Mapping[str, Any] | None = None
    """The known members, to save; call `Enrollment.roll_saved` if the save succeeds."""
    entries: dict[Place, bytes | None] = field(default_factory=dict)
    """Ledger changes to save; None deletes. Nothing waits for this save: peers restore what a crash loses."""

    # 2. Send.
    datagrams: list[tuple[bytes, Address]] = field(default_factory=list)
    hang_up_but: Collection[PeerId] | None = None
    """If set, close all streams except those to these peers."""
    dials: tuple[Dial, ...] = ()
    """Streams to open; call `Dialer.ended` for each."""

    # 3. Do.
    actions: Actions | None = None
    """The actions for Kubernetes, and the time of the controller's next run. Their durable state is already on disk."""
    changes: list[Entry] = field(default_factory=list)
    """New entries, for watchers of the ledger."""
    is_changed: bool = False
    """Wake the controller and the other readers of the ledger."""
    log: list[tuple[Level, str]] = field(default_factory=list)
