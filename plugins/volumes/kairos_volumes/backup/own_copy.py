"""Decides when a node holds the backups of its own volume. No I/O.

Such a copy does not survive the node's loss. But it can be restored after a mistake, and the outside copy takes it. A
machine that is alone has both, so a node whose other machines are off or full must have them too. It keeps no such copy
otherwise, because that would take the room of the other machines' backups.
"""

from __future__ import annotations

from enum import Enum, auto

from kairos_core import PeerId
from kairos_volumes.backup.history import History

WAIT = 300.0
"""Seconds without a holder before a node takes its place. That costs a full backup, which a reboot is not worth."""

KEEP = 14 * 86400.0
"""Seconds for which a node stays a holder after it was last the only one, which saves the next full backup."""


class OwnCopy(Enum):
    """Whether a node holds its next backup itself."""

    NO = auto()
    UNLESS_HELD = auto()  # only if no other machine takes the backup
    YES = auto()


def choose_own_copy(history: History, me: PeerId, *, wait: float, now: float, unix_now: float) -> OwnCopy:
    """Decide for a node that has other machines. It has to `wait` for one of those for so many seconds."""
    if me in history.holders and abs(unix_now - history.only_holder_time) < KEEP:  # the clock may have gone back
        return OwnCopy.YES
    waited = 0 if history.unheld_since is None else now - history.unheld_since
    return OwnCopy.UNLESS_HELD if waited >= wait else OwnCopy.NO
