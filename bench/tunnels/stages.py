"""Computes the time per packet-processing stage from two profiler readings (probe/sitecustomize.py). No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

STAGES = {
    "wait": "poll", "tun_read": "TUN read", "seal": "AEAD seal", "udp_send": "UDP send",
    "udp_receive": "UDP receive", "open": "AEAD open", "tun_write": "TUN write",
}  # fmt: skip
"""The stages in packet order, outbound first. Time in `wait` is idle and is excluded."""


@dataclass(frozen=True, slots=True)
class Stage:
    """The cost of one packet-processing stage, per unit of traffic.

    `inside` is the microseconds spent in the stage's calls. `python` is the microseconds in the interpreter until the
    next call. `calls` is the number of calls.
    """

    inside: float
    python: float
    calls: float


def between(before: Mapping[str, Any], after: Mapping[str, Any], units: float) -> dict[str, Stage]:
    """Compute the cost of each packet-processing stage from two profiler readings.

    The cost is per unit of traffic, and excludes the profiler's overhead.
    """
    inside_cost, after_cost = after["own_cost"]
    found = {}
    for name in STAGES:
        old, new = (reading["stages"].get(name, (0, 0, 0)) for reading in (before, after))
        calls, inside, python = (now - then for now, then in zip(new, old, strict=True))
        if name == "wait":
            inside = 0.0
        found[name] = Stage(
            max(0.0, inside - calls * inside_cost) / units / 1e3 if inside else 0.0,
            max(0.0, python - calls * after_cost) / units / 1e3,
            calls / units,
        )
    return found


def share_idle(before: Mapping[str, Any], after: Mapping[str, Any]) -> float:
    """Return the fraction of the time that the data plane was idle."""
    waited = after["stages"]["wait"][1] - before["stages"]["wait"][1]
    return float(waited) / (after["now"] - before["now"])


def table(sides: Mapping[str, Mapping[str, Stage]], unit: str) -> str:
    """Format a table of the microseconds that each packet-processing stage takes per unit of traffic.

    Each cell shows the time in calls + the time in the interpreter, and the number of calls.
    """
    lines = [f"| us for each {unit} | " + " | ".join(sides) + " |", "|---" * (len(sides) + 1) + "|"]
    for name, title in STAGES.items():
        lines.append(f"| {title} | " + " | ".join(_cell(side[name]) for side in sides.values()) + " |")
    lines.append("| **all** | " + " | ".join(_sum(side) for side in sides.values()) + " |")
    return "\n".join(lines)


def _cell(stage: Stage) -> str:
    return f"{stage.inside:.1f} + {stage.python:.1f} ({stage.calls:.1f} calls)"


def _sum(side: Mapping[str, Stage]) -> str:
    inside, python = (sum(getattr(stage, part) for stage in side.values()) for part in ("inside", "python"))
    return f"{inside:.1f} + {python:.1f} = {inside + python:.1f}"
