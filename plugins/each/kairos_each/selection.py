"""Selects clusters by their names, and puts them in order. No I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase

from kairos_core import ConfigError


def select(known: Collection[str], patterns: Sequence[str], first: str | None = None) -> list[str]:
    """Return the names that match a pattern, or all names if there is no pattern. Raises ConfigError."""
    if not known:
        raise ConfigError("this machine has no cluster's file. To create a cluster, run: kairos deploy HOST")
    selected = set()
    for pattern in patterns or ["*"]:
        matches = [name for name in known if fnmatchcase(name, pattern)]
        if not matches:
            raise ConfigError(
                f"no cluster matches {pattern!r}. Put a pattern in quotes, and a command after --. "
                "See: kairos cluster list"
            )
        selected.update(matches)
    if first is not None and first not in selected:
        raise ConfigError(f"--first is {first!r}, which is not among the selected clusters. See: kairos cluster list")
    return sorted(selected, key=lambda name: (name != first, _natural_key(name), name))


def _natural_key(name: str) -> list[str | int]:
    """Return a key that sorts shop-2 before shop-10."""
    return [int(part) if part.isdecimal() else part for part in re.split(r"(\d+)", name)]
