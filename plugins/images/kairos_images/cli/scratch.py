"""The temporary files of a push. They are in the user's cache directory, because /tmp is often in memory."""

from __future__ import annotations

import errno
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kairos_core import ControlError
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.system.directories import cache_directory

ABANDONED = 86400.0
"""Seconds without a change after which a directory must be that of a killed command."""

_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Provide a private directory. Raises ControlError, also if the block finds the disk full."""
    parent = cache_directory() / "image-push"
    try:
        with _new_directory(parent) as name:
            parent = Path(name).parent
            yield Path(name)
    except OSError as error:
        if error.errno not in _FULL:
            raise
        raise ControlError(
            f"nothing was pushed, because there is no room for temporary files in {parent}: {error.strerror}. "
            "Free space there, or set XDG_CACHE_HOME to a directory on another disk"
        ) from None


def _new_directory(parent: Path) -> tempfile.TemporaryDirectory[str]:
    try:
        parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _delete_abandoned(parent)
        return tempfile.TemporaryDirectory(dir=parent)
    except OSError as error:
        if error.errno in _FULL:
            raise
    # In a CI job's container, the home directory may be missing or read-only.
    on_disk = "/var/tmp" if os.access("/var/tmp", os.W_OK) else None  # noqa: S108 - only the parent
    return tempfile.TemporaryDirectory(prefix="kairos-image-", dir=os.environ.get("TMPDIR") or on_disk)


def _delete_abandoned(parent: Path) -> None:
    for directory in parent.iterdir():
        with suppress(OSError):
            if time.time() - directory.stat().st_mtime > ABANDONED:
                delete_tree(directory)
