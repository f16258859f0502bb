"""Remembers the highest retention that this machine has had since it last wrote to a copy. Calls block.

Only that lets it tell a number that the user has lowered from one that it has never seen raised.
"""

import json
from contextlib import suppress
from pathlib import Path

from kairos_core.host.damaged_files import read_json
from kairos_fleet.files import write_file
from kairos_sdk.offsite.retention import CopyRetention


class HighestRetention:
    """`own` are the present settings. Disk errors are ignored, because the copy then only keeps more."""

    def __init__(self, file: Path, own: CopyRetention) -> None:
        self._file = file
        self._own = own
        self.value = own

    def load(self) -> None:
        """Read the record, and add the present settings to it."""
        saved = None
        with suppress(OSError, ValueError):
            saved = read_json(self._file)
        self.value = self._own.at_least(saved)
        if saved != self.value.to_json():
            self._save()

    def note_write(self) -> None:
        """Forget the earlier settings, now that the copy has followed."""
        if self.value != self._own:
            self.value = self._own
            self._save()

    def _save(self) -> None:
        with suppress(OSError):
            write_file(self._file, json.dumps(self.value.to_json()).encode())
