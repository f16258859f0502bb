"""Conditions, which change the world in which all steps and faults of a life play. Each is one module.

A condition is a context around the whole life, which begins before any machine is installed. It changes the `World`,
such as its `settings` or its `preparations`, and yields a `Watcher` with its own invariant.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from random import Random

from kairos_testing.lifecycle.conditions.adopted import adopted
from kairos_testing.lifecycle.conditions.database import database
from kairos_testing.lifecycle.conditions.directory import directory
from kairos_testing.lifecycle.conditions.offline import offline
from kairos_testing.lifecycle.conditions.small import small
from kairos_testing.lifecycle.conditions.team import team
from kairos_testing.lifecycle.conditions.three_masters import three_masters
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.world import World

Watcher = Callable[[Move], AbstractAsyncContextManager[None]]
"""Returns the context of a move and of the check after it. That context may raise Violation."""

Condition = Callable[[World], AbstractAsyncContextManager[Watcher]]

CONDITIONS: dict[str, Condition] = {
    "small": small,
    "database": database,
    "team": team,
    "offline": offline,
    "adopted": adopted,
    "three-masters": three_masters,
    "directory": directory,
}

SHARE = 1 / 3
"""The share of seeds that draw each condition."""


def draw_conditions(seed: int, given: Collection[str] = (), *, is_virtual: bool = True) -> list[str]:
    """Return the names of a seed's conditions, with the `given` ones.

    Each is drawn separately, so a new one leaves the others as they are. One that is impossible after that is left out.
    """
    names = list(given)
    for name in CONDITIONS:
        if Random(f"{name} {seed}").random() < SHARE and not obstacle([*names, name], is_virtual=is_virtual):
            names.append(name)
    return [name for name in CONDITIONS if name in names]


def obstacle(names: Collection[str], *, is_virtual: bool) -> str:
    """Return why no life can have these conditions, or ""."""
    if "adopted" in names and "database" in names:
        return "Kairos adopts no cluster with an external database. Leave out the condition adopted or database"
    if "adopted" in names and "three-masters" in names:
        return "the seed chooses the masters of an adopted cluster. Leave out the condition adopted or three-masters"
    for name in ("adopted", "directory"):
        if name in names and not is_virtual:
            return f"the condition {name} needs virtual time. Play it with --virtual"
    return ""
