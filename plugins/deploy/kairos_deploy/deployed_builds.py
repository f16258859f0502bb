"""Remembers which build of Kairos this computer has installed on each machine.

To take that build back is the user's own rollback. The record is in the cache: beside the cluster's file, it would be
copied to a colleague whose Kairos is older. A missing record only causes a question.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from kairos_core.host.files import write_whole
from kairos_deploy.builder.cache import digest
from kairos_sdk.system.directories import cache_directory


def deployed_builds(machine: str) -> set[str]:
    """Return the last build that this computer has installed on a machine, and those that it has begun since."""
    try:
        return set(_record_of(machine).read_text(encoding="utf-8", errors="replace").split())
    except OSError:
        return set()


def record_builds(machine: str, builds: set[str]) -> None:
    """Replace a machine's record, unless the cache is read-only."""
    file = _record_of(machine)
    with suppress(OSError):
        file.parent.mkdir(parents=True, exist_ok=True)
        write_whole(file, "\n".join(sorted(builds)).encode())


def _record_of(machine: str) -> Path:
    return cache_directory() / "deployed-builds" / digest(machine)
