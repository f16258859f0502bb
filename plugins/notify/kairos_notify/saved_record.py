"""Keeps a sender's record on its disk.

Ledger entries expire after a day. Without this file, senders that were all off for that long would repeat the test
message, and send no end of an open problem. An outdated file does no harm, because a newer record replaces it.
"""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from pathlib import Path

from kairos_core.host.damaged_files import read_json
from kairos_core.host.files import write_whole
from kairos_notify.records import Record, read_record
from kairos_sdk.host.blocking import BackgroundWriter


class SavedRecord:
    """The file of one destination. A full or failing disk must not stop a message, so its errors are ignored."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.writer = BackgroundWriter()
        self.record = Record()
        with suppress(OSError, ValueError):
            if isinstance(entry := read_json(path), dict):
                self.record = read_record(entry)

    def update(self, record: Record) -> None:
        """Save a record if it has changed."""
        if record != self.record:
            self.writer.submit(partial(self._save, record))

    def _save(self, record: Record) -> None:
        if record == self.record:  # an earlier write has saved it meanwhile
            return
        with suppress(OSError):
            self._path.parent.mkdir(mode=0o700, exist_ok=True)
            write_whole(self._path, json.dumps(record.to_entry()).encode())
            self.record = record
