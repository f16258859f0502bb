"""A node's saved state for the backups of one volume. Losing it costs only a full backup."""

from __future__ import annotations

import json
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_core import KairosError, PeerId
from kairos_core.host.damaged_files import read_json
from kairos_sdk.host.files import write_file
from kairos_sdk.peers.messages import Message
from kairos_volumes.backup.breaks import Contents
from kairos_volumes.record import Record, is_token, read_peers

_VALUES = (
    "pruned",
    "contents",
    "complete_time",
    "forgotten",
    "since",
    "is_restored",
    "restored_time",
    "only_holder_time",
    "signed",
)
_TEXTS = ("order", "mount", "restore", "last_good", "break_reason", "before_break")

MAX_SIGNED = 200
"""Times of records that a history remembers. A holder that has been off for longer cannot show a rollback."""


@dataclass(slots=True, kw_only=True)
class History:
    """The `last` backup and its `holders`, the repository's bytes after it was `pruned`, and the last `order`.

    `last_good`, `break_reason` and `before_break` go into the next record.
    """

    work: Path
    last: Record | None = None
    holders: list[PeerId] = field(default_factory=list)
    follower: PeerId | None = None
    """The machine at another site that has yet to fetch the last backup."""
    pruned: int = 0
    order: str = ""
    mount: str = ""
    """The mount point of the volume's disk at the last backup."""
    restore: str = ""
    """The last `Volume.restore` that this machine has seen."""
    contents: Contents | None = None
    """The data of the last complete backup, or of the one that was restored since."""
    complete_time: int = 0
    """The Unix time of this machine's last complete backup."""
    forgotten: float = 0
    """The last order to forget backups that this machine has seen."""
    since: float = 0
    """The Unix time of the volume's arrival or last restore, from which the wait for its next backup counts."""
    is_restored: bool = False
    """True while the volume has had no backup since its restore."""
    restored_time: int = 0
    """The time of the backup that was last restored here. It may be in the future, if a clock was ahead."""
    only_holder_time: float = 0
    """The Unix time of the last backup that none of the cluster's other machines could take."""
    signed: list[int] = field(default_factory=list)
    """The times of this machine's last records, in order. It has signed no other record after the first of them."""
    last_good: str = ""
    break_reason: str = ""
    before_break: str = ""

    # The other fields are not saved.
    is_new: bool = True
    """True while nothing says what the volume should contain."""
    compared_with: frozenset[PeerId] = frozenset()
    """The machines that were asked for later records of this machine, and have been online since."""
    boot_time: float = 0
    """The difference between the clocks at that time. It leaps when a virtual machine resumes from a snapshot."""
    error: str = ""
    failures: int = 0
    lacks_directory: bool = False
    """True if the last attempt has failed because the volume's directory, or its disk, was not there."""
    needed: int = 0
    """The size of the attempt that no holder had room for."""
    has_found_no_holder: bool = False
    """True if the last attempt has failed because no machine could hold the backup."""
    unheld_since: float | None = None
    """The monotonic time of the first attempt since the last backup that has ended without a holder."""
    tried: frozenset[PeerId] = frozenset()
    """The possible holders that have been online since the last attempt began."""
    departed: frozenset[PeerId] = frozenset()
    """The holders that had left the cluster when this machine last looked for others."""
    audited: float | None = None
    """The monotonic time of the last check of the holders."""
    avoided: set[PeerId] = field(default_factory=set)
    """The machines that have failed a check."""
    is_line_slow: bool = False
    """True if the volume's last changes have needed more than the interval to reach a holder."""
    read_progress: Callable[[], Awaitable[Message]] | None = None
    """Returns the progress of the running backup."""
    _saving: threading.Lock = field(default_factory=threading.Lock, init=False, compare=False)

    @staticmethod
    def load(work: Path) -> History:
        """Read the history in a volume's work directory, or start a new one."""
        with suppress(OSError, ValueError, LookupError, TypeError, AttributeError, KairosError):
            saved = read_json(work / "history.json")
            texts: dict[str, Any] = {name: str(saved.get(name, "")) for name in _TEXTS}
            history = History(work=work, holders=read_peers(saved["holders"]), pruned=int(saved["pruned"]), **texts)
            history.last = saved["last"] and Record.from_json(saved["last"])
            if "contents" in saved:
                history.contents = saved["contents"] and Contents(*saved["contents"])
                history.complete_time = int(saved["complete_time"])
                history.forgotten = float(saved["forgotten"])
            elif history.last and not history.last.missing:  # a stored history may have only the last record
                history.contents = Contents.of(history.last)
                history.complete_time = history.last.time
            history.follower = PeerId.parse(saved["follower"]) if saved.get("follower") else None
            history.since = float(saved.get("since", 0))
            history.is_restored = saved.get("is_restored") is True
            history.restored_time = int(saved.get("restored_time", 0))
            history.only_holder_time = float(saved.get("only_holder_time", 0))
            history.signed = list(map(int, saved.get("signed", ())))
            history.is_new = history.last is None and not history.restore
            return history
        return History(work=work)

    def save(self) -> None:
        """Write the history durably. Raises OSError."""
        with self._saving:  # a backup and its second copy end independently
            saved = {"last": self.last and self.last.to_json(), "holders": list(map(str, self.holders))}
            saved |= {name: getattr(self, name) for name in (*_VALUES, *_TEXTS)}
            content = json.dumps({**saved, "follower": str(self.follower or "")})
            write_file(self.work / "history.json", content.encode())

    @property
    def restore_id(self) -> str:
        """The ID of the order in `restore`, or ""."""
        name = self.restore.partition(" ")[0]
        return name if is_token(name) else ""

    def next_time(self, now: int) -> int:
        """Return the time for a new record, which must look newer than the backups that its data comes from."""
        return max(now, self.restored_time + 1, self.last.time + 1 if self.last else 0)

    def remembers(self, time: int) -> bool:
        """Return False if this machine cannot have signed a record with this time, as far as this history knows."""
        signed = self._signed()
        return time <= signed[0] or time in signed

    def note_signed(self, time: int) -> None:
        """Remember the time of a new record. Save the history before another machine gets that record."""
        signed = self._signed()
        if time > signed[0]:  # otherwise the clock has gone back
            self.signed = sorted({*signed, time})[-MAX_SIGNED:]
        else:
            self.signed = signed

    def _signed(self) -> list[int]:
        return self.signed or [self.last.time if self.last else int(self.since)]

    def start_from(self, contents: Contents | None) -> None:
        """Take the volume's present data for the right one, because the operator has restored or accepted it."""
        self.contents = contents
        self.is_new = False
        self.break_reason = ""
        self.before_break = ""

    def forget(self) -> None:
        """Go on without the backups so far, which the holders delete."""
        self.start_from(None)
        self.last = None
        self.holders = []
        self.follower = None
        self.complete_time = 0
        self.restored_time = 0
        self.last_good = ""
        self.needed = 0
