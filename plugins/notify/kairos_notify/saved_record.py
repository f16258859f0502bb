"""Keeps a sender's record on its disk while problems are open.

Ledger entries expire after a day. Without this file, the end of a problem would get no message after all senders were
off for that long. An outdated file does no harm, because a newer record replaces it.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from kairos_core.host.files import write_whole
from kairos_notify.records import Record, read_record


class SavedRecord:
    """The file of one destination. A full or failing disk must not stop a message, so its errors are ignored."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.record = Record()
        with suppress(OSError, ValueError):
            if isinstance(entry := json.loads(path.read_bytes()), dict):
                self.record = read_record(entry)

    def update(self, record: Record) -> None:
        """Save a record if it has changed, or delete the file if no problem is open."""
        wanted = record if record.open else Record()
        if wanted == self.record:
            return
        with suppress(OSError):
            if wanted.open:
                self._path.parent.mkdir(mode=0o700, exist_ok=True)
                write_whole(self._path, json.dumps(wanted.to_entry()).encode())
            else:
                self._path.unlink(missing_ok=True)
            self.record = wanted
