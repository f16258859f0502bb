"""The version and commit of kairos-core, read by the build and by `kairos version`."""

import os

__all__ = ["__version__", "commit"]

__version__ = "0.8.0"

_PACKAGE = os.path.dirname(os.path.abspath(__file__))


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
    except (OSError, subprocess.CalledProcessError):
        return None
