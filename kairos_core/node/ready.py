"""The output of the pure node: what to persist, what to send and what to do.

A driver takes one `Ready` after each input, and begins its parts in that order. Safety does not rest on the driver:
whatever depends on a save is in a later `Ready`, which the node makes only after the driver has reported the save. So
a save may be slow or fail, and the gossip goes on meanwhile.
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
    """The severity of a log line, with the numbers of `logging`."""

    INFO = 20
    WARNING = 30
    ERROR = 40


@dataclass(slots=True, repr=False)
class Ready:
    """The work that the inputs since the last `Ready` have caused."""

    # 1. Persist.
    durable: DurableState | None = None
    """Promises and votes to save with fsync; then call `Steering.saved` or `Steering.save_failed`."""
    orders: list[bytes] | None = None
    """All of the operator's orders; call `Governance.saved` before the next input."""
    roll: Mapping[str, Any] | None = None
    """The machines to remember; call `Gate.roll_saved` if the save succeeds."""
    entries: dict[Place, bytes | None] = field(default_factory=dict)
    """Changes of the ledger; None deletes. Nothing waits for them: peers give back what a crash loses."""

    # 2. Send.
    datagrams: list[tuple[bytes, Address]] = field(default_factory=list)
    hang_up_but: Collection[PeerId] | None = None
    """Close the streams with all other peers."""
    dials: tuple[Dial, ...] = ()
    """Streams to open; call `Dialler.ended` for each."""

    # 3. Do.
    actions: Actions | None = None
    """Orders for Kubernetes, and the time of the controller's next run. Their durable state is on disk."""
    changes: list[Entry] = field(default_factory=list)
    """New entries, for those who watch the ledger."""
    is_changed: bool = False
    """Wake the controller and the other readers of the ledger."""
    log: list[tuple[Level, str]] = field(default_factory=list)
