"""Notices when a volume's data does not continue that of its last backup. No I/O."""

from __future__ import annotations

from typing import NamedTuple

from kairos_sdk.text import format_size
from kairos_volumes.record import Record, has_shrunk


class Contents(NamedTuple):
    """The data of a volume in the backup `id`. `directory` is as in a `Record`, and empty if it is not known."""

    id: str
    uid: str
    directory: str
    size: int

    @staticmethod
    def of(record: Record) -> Contents:
        """Describe the data in a backup."""
        return Contents(record.id, record.uid, record.directory, record.size)


def break_between(before: Contents, after: Contents) -> str:
    """Return why the later data may not be the earlier data with its usual changes, or "" if there is no such sign."""
    if not before.size:
        return ""
    is_known = bool(before.directory and after.directory)
    is_same_directory = is_known and before.directory == after.directory
    sizes = f"from {format_size(before.size)} to {format_size(after.size)}"
    if before.uid != after.uid and not is_same_directory:
        return f"the claim was created again, and its size went {sizes}"
    if is_known and not is_same_directory:
        return f"its disk or directory was replaced, and its size went {sizes}"
    if has_shrunk(before.size, after.size):
        return f"it has shrunk {sizes}"
    return ""
