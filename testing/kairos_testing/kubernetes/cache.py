"""The download cache. It is safe to use when runs are concurrent or are interrupted."""

from __future__ import annotations

import fcntl
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from kairos_testing.lab import LabError

Progress = Callable[[int, int], None]
"""Receives the bytes downloaded so far and the total, which is 0 while it is unknown."""


def cache_directory() -> Path:
    """Return $XDG_CACHE_HOME/kairos, or ~/.cache/kairos. The XDG specification says to ignore a relative path."""
    home = Path(os.environ.get("XDG_CACHE_HOME", ""))
    return (home if home.is_absolute() else Path.home() / ".cache") / "kairos"


def cached(name: str, fill: Callable[[Path], None]) -> Path:
    """Return a cache directory. If the directory is missing or incomplete, first call `fill` on an empty one.

    The directory is filled in place, because conda packages contain their own path. Raises LabError.
    """
    directory = cache_directory() / name
    complete = directory / ".complete"
    try:
        if complete.exists():
            return directory
        directory.parent.mkdir(parents=True, exist_ok=True)
        with (directory.parent / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not complete.exists():
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir()
                try:
                    fill(directory)
                except BaseException:
                    shutil.rmtree(directory, ignore_errors=True)
                    raise
                complete.touch()
    except OSError as error:
        raise LabError(f"cannot fill the cache {directory}: {error}. Set XDG_CACHE_HOME to use another") from error
    return directory
