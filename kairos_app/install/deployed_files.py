"""Keeps second copies of the configuration files that `kairos deploy` writes beside the user's, and repairs them.

A damaged file without a copy stays, and the agent refuses to start. Without its role, or without the order to join,
the machine could become the master of a second cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core.host.damaged_files import is_whole, keep_copy, read_copy, replace_damaged

NAMES = ("kairos_join.yaml", "kairos_k3s.yaml", "kairos_role.yaml")


def repair_deployed_files(places: Sequence[Path], state: Path) -> None:
    """Restore the damaged ones among these configuration files and directories, and copy the others. Never raises."""
    files = {place / name for place in places for name in NAMES} | set(places)
    for name in NAMES:
        with suppress(OSError):  # reading the configuration reports it
            found = [file for file in files if file.name == name and file.is_file()]
            _repair(found[0] if len(found) == 1 else None, state / f"deployed-{name}")


def _repair(file: Path | None, namesake: Path) -> None:
    """`namesake` only gives the copy its place, so that a purge finds it in the state directory."""
    if file is None:
        keep_copy(namesake, None)
        return
    content = file.read_bytes()
    saved = read_copy(namesake)
    if is_whole(content, saved):
        namesake.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        keep_copy(namesake, content)
    elif saved and is_whole(saved, None):
        replace_damaged(file, saved, namesake.parent)
