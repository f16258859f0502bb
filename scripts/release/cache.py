"""The build cache, which all clones of a user share, and the function that runs build tools."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
FILES = Path(__file__).with_name("files")

KEPT = 6
"""The number of cached results of each kind. An archive takes 40 MB, and a runtime 170 MB."""


class BuildError(Exception):
    """The build cannot continue. The message says what to do."""


def say(message: str) -> None:
    print(f"dist: {message}", file=sys.stderr)


def run(*command: str | Path, **options: Any) -> str:
    """Run a build tool and return its standard output. Raises BuildError with its messages if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise BuildError(f"{Path(command[0]).name} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def digest(*inputs: str | Path) -> str:
    """Return a short hash of texts and of the contents of files."""
    parts = (each.read_bytes() if isinstance(each, Path) else each.encode() for each in inputs)
    return hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).hexdigest()[:12]


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def cached(kind: str, key: str, build: Callable[[Path], None], *, refresh: bool = False) -> Path:
    """Return the cache directory for a key, calling `build` to fill it if needed. Concurrent calls share a build."""
    shelf = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "kairos/dist", kind)
    shelf.mkdir(parents=True, exist_ok=True)
    result, partial = shelf / key, shelf / ".partial"
    with (shelf / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if refresh or not result.exists():
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            build(partial)
            shutil.rmtree(result, ignore_errors=True)
            partial.rename(result)
        os.utime(result)
        for unused in sorted(shelf.glob("[!.]*"), key=os.path.getmtime)[:-KEPT]:
            shutil.rmtree(unused)
    return result
