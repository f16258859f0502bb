"""Chooses the steps and faults of a seed, so that consecutive seeds make every step follow every other. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count, islice, pairwise
from random import Random

from kairos_testing.lifecycle.faults import BETWEEN, DURING, LASTING
from kairos_testing.lifecycle.lasting_faults import OVERLAPPING
from kairos_testing.lifecycle.steps import PLAYABLE, STEPS

FAULT_BEFORE = 0.25
"""The share of steps with a fault before them."""

FAULT_DURING = 0.3
"""The share of steps with a fault during them."""


@dataclass(frozen=True, slots=True)
class Move:
    """A step, or a fault between steps. `variant` seeds its choices, and `fault` strikes during it."""

    name: str
    variant: int = 0
    fault: str = ""

    def __str__(self) -> str:
        fault = f"+{self.fault}" if self.fault else ""
        return f"{self.name}:{self.variant}{fault}"

    @classmethod
    def parse(cls, text: str) -> Move:
        """Read `NAME[:VARIANT][+FAULT]`. Raises ValueError."""
        rest, _, fault = text.partition("+")
        name, _, variant = rest.partition(":")
        if name not in PLAYABLE and name not in BETWEEN:
            raise ValueError(f"{name!r} is not a step or fault. Use one of: {', '.join([*PLAYABLE, *BETWEEN])}")
        faults = OVERLAPPING if name in LASTING else DURING
        if fault and fault not in faults:
            raise ValueError(f"{fault!r} is not a fault during {name}. Use one of: {', '.join(faults)}")
        return cls(name, int(variant or 0), fault)


def generate(seed: int, steps: int) -> list[Move]:
    """Return the moves of a seed, which counts from 1. Each seed begins with the last step of the seed before.

    It has one pair of lasting faults, since that takes minutes. Later steps fill the wait for the last messages.
    """
    random = Random(seed)
    first = (seed - 1) * (steps - 1)
    brief_faults = [name for name in BETWEEN if name not in LASTING]
    moves = []
    for name in islice(_endless_tour(), first, first + steps):
        if random.random() < FAULT_BEFORE:
            moves.append(Move(random.choice(brief_faults), random.randrange(1000)))
        fault = random.choice(list(DURING)) if random.random() < FAULT_DURING else ""
        moves.append(Move(name, random.randrange(1000), fault))
    overlapping = list(OVERLAPPING)[seed % len(OVERLAPPING)]
    lasting = Move(list(LASTING)[seed % len(LASTING)], random.randrange(1000), overlapping)
    moves.insert(random.randint(1, len(moves) // 2), lasting)
    return moves


def without(moves: Iterable[Move], names: Collection[str]) -> list[Move]:
    """Leave out the steps and faults with these names."""
    return [replace(move, fault="") if move.fault in names else move for move in moves if move.name not in names]


def pairs_of(moves: Iterable[Move]) -> set[tuple[str, str]]:
    """Return each step with the step that follows it."""
    return set(pairwise(move.name for move in moves if move.name in STEPS))


def _endless_tour() -> Iterator[str]:
    for lap in count():
        yield from _tour(list(STEPS), Random(lap))[:-1]


def _tour(names: Sequence[str], random: Random) -> list[str]:
    """Return a walk from the first name back to it, in which each name follows each name once (Hierholzer)."""
    unused = {name: random.sample(names, len(names)) for name in names}
    path = [names[0]]
    tour = []
    while path:
        if unused[path[-1]]:
            path.append(unused[path[-1]].pop())
        else:
            tour.append(path.pop())
    return tour
