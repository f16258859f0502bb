"""The build cache, which all installations of a user share."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from pathlib import Path

from kairos_core.system.files import lock
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.system.directories import cache_directory

KEPT = 6
"""The number of cached results of each kind. An archive takes 40 MB, and so does a runtime."""


def digest(*inputs: str | bytes) -> str:
    """Return a short hash of the inputs."""
    parts = (each.encode() if isinstance(each, str) else each for each in inputs)
    return hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).hexdigest()[:12]


def shelf(kind: str) -> Path:
    """Return the directory with the cached results of one kind."""
    return cache_directory() / "dist" / kind


def cached(kind: str, key: str, build: Callable[[Path], None]) -> Path:
    """Return the cache directory for a key, calling `build` to fill it if needed. Concurrent calls share a build."""
    directory = shelf(kind)
    directory.mkdir(parents=True, exist_ok=True)
    result = directory / key
    partial = directory / ".partial"
    with (directory / ".lock").open("a") as file:
        lock(file.fileno(), wait=True)
        if not result.exists():
            delete_tree(partial, ignore_errors=True)
            partial.mkdir()
            build(partial)
            partial.rename(result)
        os.utime(result)
        for unused in sorted(directory.glob("[!.]*"), key=os.path.getmtime)[:-KEPT]:
            delete_tree(unused, ignore_errors=True)
    return result
