"""The paths of a backup's files in an export, and in the mirror.

NAMESPACE/CLAIM/REPOSITORY/                 a restic repository
    kairos/DIGEST.json, kairos/DIGEST.list  the record of each backup, and its list of files
"""

from __future__ import annotations

from collections.abc import Mapping

from kairos_sdk.blobs.store import Blob
from kairos_volumes.record import Record

_ORDER = ("config", "keys", "data", "index", "snapshots")
"""restic needs each kind of file to be complete before the next. Source: its manual, "Read and Write Ordering"."""


def repository_of(record: Record) -> str:
    """Return the path of a backup's repository. Each author has its own, so none can replace another's files."""
    return f"{record.claim}/{record.author.short}-{record.repository}"


def list_of(record: Record) -> str:
    """Return the path of a backup's list of files in its repository."""
    return f"kairos/{record.digest[:8]}.list"


def record_of(record: Record) -> str:
    """Return the path of a backup's record in its repository."""
    return f"kairos/{record.digest[:8]}.json"


def placed(files: Mapping[str, Blob]) -> dict[str, Blob]:
    """Return the files of a list by their paths in a repository, in the order in which they must be written."""
    return {_place(path): files[path] for path in sorted(files, key=rank)}


def rank(path: str) -> int:
    """Return a file's position in the order of writing, given its path in a repository. Delete in the reverse order."""
    kind = path.partition("/")[0]
    return _ORDER.index(kind) if kind in _ORDER else 0


def _place(path: str) -> str:
    kind, _, name = path.partition("/")
    return f"data/{name[:2]}/{name}" if kind == "data" else path
