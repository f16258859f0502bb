"""A set of TCP or UDP ports, written as numbers and ranges. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

MAX_PORT = 65535


@dataclass(frozen=True, slots=True)
class PortRanges:
    """A set of ports, stored as sorted (first port, last port) ranges that do not overlap."""

    ranges: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, items: Iterable[object]) -> PortRanges:
        """Parse items such as `443` and `8000-8100`. Raises ValueError."""
        merged: list[tuple[int, int]] = []
        for first, last in sorted(map(_parse_range, items)):
            if merged and first <= merged[-1][1]:
                merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
            else:
                merged.append((first, last))
        return cls(tuple(merged))

    def __contains__(self, port: int) -> bool:
        return any(first <= port <= last for first, last in self.ranges)

    def __str__(self) -> str:
        return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in self.ranges)


ALL_PORTS = PortRanges(((1, MAX_PORT),))


def _parse_range(item: object) -> tuple[int, int]:
    if match := re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", str(item)):
        first = int(match[1])
        last = int(match[2] or match[1])
        if 0 < first <= last <= MAX_PORT:
            return first, last
    raise ValueError(f"{item!a} is not a port from 1 to {MAX_PORT}, or a range such as 8000-8100")
