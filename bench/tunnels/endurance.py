"""Checks a soak test's results against its limits. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

GROWTH = 0.05
"""The allowed growth of resident memory between the first and the last readings."""
STALL = 1.0
"""The longest allowed gap in traffic, in seconds."""
PART = 0.1
"""The fraction of readings that counts as the first, and as the last."""
REKEY = 120.0
"""Seconds until an active session is renewed (WireGuard's REKEY_AFTER_TIME)."""
LATE = 5.0
"""Seconds until a lost handshake is retried (WireGuard's REKEY_TIMEOUT)."""
SPARE = 1.25
"""The most handshakes per renewal. One is enough, unless handshakes cross or a response is lost."""


@dataclass(frozen=True, slots=True)
class Noted:
    """The raw measurements of a soak test.

    `rss` is each process's memory in bytes after warm-up. Traffic gaps are pairs of Unix time and duration in seconds.
    `answers` is the number of VPN handshake responses on the link.
    """

    rss: Mapping[str, Sequence[int]]
    udp: Sequence[tuple[float, float]]
    tcp: Sequence[tuple[float, float]]
    answers: int
    roamings: int
    broken: str


def growth(readings: Sequence[int]) -> float:
    """Return the relative memory growth between the first and the last readings of a soak test."""
    part = max(1, int(len(readings) * PART))
    return median(readings[-part:]) / median(readings[:part]) - 1


def report(noted: Noted, seconds: float) -> dict[str, Any]:
    """Return the report of a soak test. The key `bounds` shows which limits were met."""
    least = int(seconds / (REKEY + LATE))
    most = 1 + int(SPARE * seconds / REKEY)
    grown = {name: growth(readings) for name, readings in noted.rss.items()}
    longest = {kind: max((seconds for _, seconds in found), default=0.0) for kind, found in _silences(noted).items()}
    bounds = {
        f"RSS of each process grows by at most {GROWTH:.0%}": max(grown.values()) <= GROWTH,
        f"no echo is missing for more than {STALL:g} s": longest["udp"] <= STALL,
        f"no stream stalls for more than {STALL:g} s": longest["tcp"] <= STALL,
        "the stream was never broken": not noted.broken,
        f"{least} to {most} handshakes": least <= noted.answers <= most,
    }
    return {
        "rss_mb": {name: round(readings[-1] / 1e6, 2) for name, readings in noted.rss.items()},
        "rss_growth": {name: round(share, 4) for name, share in grown.items()},
        "longest_silence": longest,
        "silences": {kind: list(found) for kind, found in _silences(noted).items()},
        "handshakes": noted.answers,
        "roamings": noted.roamings,
        "broken": noted.broken,
        "bounds": bounds,
    }


def _silences(noted: Noted) -> dict[str, Sequence[tuple[float, float]]]:
    return {"udp": noted.udp, "tcp": noted.tcp}
