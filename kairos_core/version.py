"""The version and commit of kairos-core, and the order of releases of Kairos and of the programs that it runs."""

import os
import re

__all__ = ["__version__"]

__version__ = "0.9.0"

MINIMUM_VERSION = "0.8.0"
"""The oldest Kairos whose agents, bridges and commands work with this one. The stored data of all releases opens."""

_PACKAGE = os.path.dirname(os.path.abspath(__file__))

_VERSION = re.compile(
    r"v?(\d{1,9})\.(\d{1,9})\.(\d{1,9})"
    r"(?:-rc\.?(?P<candidate>\d{1,9}))?"
    r"(?:\+[a-z0-9]*[a-z]\.?(?P<build>\d{1,9})\b)?"
)


def version_numbers(version: str) -> tuple[int, ...]:
    """Return (1, 35, 1) for a text that begins like 1.35.1 or v1.35.1, and () for any other.

    The rest is ignored, so all builds of a release of Kairos are equal.
    """
    return release_order(version)[:3]


def release_order(version: str) -> tuple[int, ...]:
    """Return a key that sorts releases of Kubernetes from old to new. A text that names no release gives ().

    Builds such as `+k3s2`, `+k3s10` and `+k0s.1` are in the order of their numbers, and each follows its `-rc`.
    """
    found = _VERSION.match(version)
    if found is None:
        return ()
    major, minor, patch, candidate, build = map(int, found.groups("0"))
    is_final = found["candidate"] is None
    return major, minor, patch, build, is_final, candidate


def is_older(version: str, other: str) -> bool:
    """Return True if both texts name releases of Kubernetes, and the first is the older one."""
    return () < release_order(version) < release_order(other)


def commit() -> str | None:
    """Return the commit that this installation was built from, or None if it is unknown."""
    try:
        with open(os.path.join(_PACKAGE, "commit.txt"), encoding="ascii") as file:  # written by hatch_build.py
            return file.read().strip()
    except FileNotFoundError:
        return commit_of_clone()


def commit_of_clone() -> str | None:
    """Return the commit of the clone that contains this file, with `-dirty` after edits. None outside a clone."""
    import subprocess  # noqa: PLC0415 - every command imports this module

    root = os.path.dirname(_PACKAGE)
    if not os.path.exists(os.path.join(root, ".git")):
        return None
    command = ["git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        return subprocess.run(command, cwd=root, check=True, capture_output=True, text=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return None
