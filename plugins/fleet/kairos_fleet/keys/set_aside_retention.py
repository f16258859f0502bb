"""Deletes set-aside data that later copies have superseded, so that restores do not fill a master's disk.

Of each cluster, the newest copy stays for ever. So does one whose cluster is unknown. The first copy of each day stays
for `KEPT_FOR`, because it has the state from before that day's attempts.
"""

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from kairos_fleet.files import make_directory, write_file

KEPT_FOR = 30 * 86400
"""Seconds, as for a backup that the user has asked for."""

SAME_RESTORE = 60.0
"""Seconds within which an engine sets its data and its keys aside."""

_TIME = re.compile(r"\.until-(\d{8}-\d{6})(?:-\d+)?")
_AUTHORITIES = ("tls/server-ca.crt", "server-ca.crt", "ca.crt")


class Copy(NamedTuple):
    """`cluster` is a hash of its certificate authority. `found` is the Unix time at which the agent first saw it."""

    cluster: str
    found: float


def note_copies(file: Path, paths: Sequence[str], unix_now: float) -> dict[str, Copy]:
    """Return the copies whose cluster is known, and save them in a file. Call this before they are encrypted.

    Blocks. Raises OSError.
    """
    saved: dict[str, Copy] = {}
    with suppress(FileNotFoundError, ValueError, TypeError, AttributeError):
        saved = {path: Copy(str(cluster), float(at)) for path, (cluster, at) in json.loads(file.read_bytes()).items()}
    copies = {path: saved[path] for path in paths if path in saved}
    new = {path: time for path in paths if path not in saved and (time := _time_in(path))}
    authorities = {path: digest for path in new if (digest := _authority_in(Path(path)))}
    for path, time in new.items():
        # A datastore may be in another directory than its keys.
        distances = {other: abs((new[other] - time).total_seconds()) for other in authorities}
        near = {authorities[other] for other, distance in distances.items() if distance <= SAME_RESTORE}
        if cluster := authorities.get(path) or (near.pop() if len(near) == 1 else ""):
            copies[path] = Copy(cluster, unix_now)
    if copies != saved:
        make_directory(file.parent)
        write_file(file, json.dumps(copies).encode())
    return copies


def superseded(copies: Mapping[str, Copy], unix_now: float) -> list[str]:
    """Return the paths of the copies to delete. No I/O."""
    series: dict[tuple[str, str], list[str]] = {}
    for path in sorted(copies, key=lambda path: (copies[path].found, path)):  # a name's clock may have been wrong
        series.setdefault((copies[path].cluster, _TIME.sub("", path)), []).append(path)
    found = []
    for paths in series.values():
        days = set()
        for path in paths[:-1]:
            day = time.date() if (time := _time_in(path)) else None
            if day in days or unix_now - copies[path].found > KEPT_FOR:
                found.append(path)
            days.add(day)
    return found


def _time_in(path: str) -> datetime | None:
    """Return the time in a name. It is local, but is only compared with those in other names."""
    with suppress(ValueError):
        if match := _TIME.search(Path(path).name):
            return datetime.strptime(match[1], "%Y%m%d-%H%M%S").replace(tzinfo=UTC)
    return None


def _authority_in(directory: Path) -> str:
    for name in _AUTHORITIES:
        with suppress(OSError):
            return hashlib.sha256((directory / name).read_bytes()).hexdigest()
    return ""
