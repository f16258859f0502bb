"""Undoes what a killed agent has left outside its state directory, for `kairos uninstall`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from kairos_core.system.files import is_present
from kairos_volumes.backup.freeze import MARKER, thaw_leftovers
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.restore.target import has_staged_files


def remove_leftovers(directory: Path) -> Iterator[str]:
    """Thaw frozen pods, and delete the files of restores that have not touched their volumes. Yield the steps done."""
    for marker in directory.glob(f"owner/*/{MARKER}"):
        thaw_leftovers(marker.parent)
        yield "thawed the pods of an interrupted backup"
    for file in directory.glob("target/*.json"):
        with suppress(OSError, ValueError, LookupError, TypeError):
            saved = json.loads(file.read_bytes())
            place = Replacement(saved["path"], file.stem)
            if has_staged_files(saved) and is_present(place.staging):
                place.discard()
                yield f"removed {place.staging}"
