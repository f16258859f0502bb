"""Computes the gaps in a series of requests. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple


class Request(NamedTuple):
    """A request, with the Unix time at which it has ended. `error` is empty if the application has answered."""

    time: float
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Gaps:
    """`longest` is the longest time without an answer, and `last_failure` the time from the start to the last error."""

    longest: float
    last_failure: float
    failed: int
    total: int


def gaps_between(requests: Iterable[Request], start: float, end: float) -> Gaps:
    """Sum up the requests of a period. A gap that is open at its start or end counts up to there."""
    within = sorted(each for each in requests if start <= each.time <= end)
    answers = [start, *(each.time for each in within if not each.error), end]
    failures = [each.time - start for each in within if each.error]
    return Gaps(
        longest=max(later - earlier for earlier, later in pairwise(answers)),
        last_failure=max(failures, default=0.0),
        failed=len(failures),
        total=len(within),
    )
