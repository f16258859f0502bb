"""Compares the results of idle nodes with those of another commit, and with their aims."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

WORKER = "worker"
MASTER = "master"
METERED = "metered worker"
PLAIN = "node without Kubernetes"

Results = Mapping[str, Mapping[str, float]]
"""The figures of one version, by the kind of node."""


@dataclass(frozen=True, slots=True)
class Row:
    """One figure of one kind of node. Its aim is a largest ratio to the other commit, a largest value, or neither."""

    node: str
    figure: str
    max_ratio: float | None = None
    max_value: float | None = None


_UNITS = {
    "traffic": "traffic, MB a day",
    "programs": "programs started a day",
    "connections": "new connections to the API server a day",
    "cpu": "CPU time, s a day",
    "memory": "memory, MB",
    "written": "disk writes, MB a day",
    "log lines": "log lines a day",
}

ROWS = (
    Row(WORKER, "traffic", max_value=105),
    Row(METERED, "traffic", max_value=70),
    Row(WORKER, "programs", max_value=3000),
    Row(MASTER, "programs", max_value=3000),
    Row(WORKER, "connections", max_value=3000),
    Row(MASTER, "connections", max_value=3000),
    Row(WORKER, "cpu", max_ratio=1.25),
    Row(MASTER, "cpu"),
    Row(PLAIN, "memory"),
    Row(WORKER, "memory"),
    Row(MASTER, "memory"),
    Row(WORKER, "written", max_value=0),
    Row(MASTER, "written", max_value=0),
    Row(WORKER, "log lines", max_value=0),
    Row(MASTER, "log lines", max_value=0),
    Row(MASTER, "traffic"),
    Row(PLAIN, "traffic"),
    Row(PLAIN, "cpu"),
)


def largest(nodes: Iterable[Mapping[str, float]]) -> dict[str, float]:
    """Return the largest value of each figure among some nodes."""
    found: dict[str, float] = {}
    for figures in nodes:
        for name, value in figures.items():
            found[name] = max(value, found.get(name, value))
    return found


def comparison(ours: Results, theirs: Results, commit: str) -> str:
    """Return a Markdown table, in which a result that misses its aim is bold. `theirs` may be empty."""
    lines = [("node", "what", "result", commit, "ratio", "aim"), ("---",) * 6]
    for row in ROWS:
        if row.node in ours:
            baseline = theirs.get(row.node, {})
            lines.append(_cells(row, ours[row.node][row.figure], baseline.get(row.figure)))
    return _markdown(lines)


def details(ours: Results, theirs: Results, commit: str) -> str:
    """Return a Markdown table of the parts of the figures, such as the kinds of traffic. All are per day."""
    columns = {**ours, **{f"{node} of {commit}": figures for node, figures in theirs.items()}}
    names = sorted({name for figures in columns.values() for name in figures if ": " in name})
    lines = [("part", *columns), ("---",) * (len(columns) + 1)]
    lines += [(name, *(_number(figures.get(name, 0)) for figures in columns.values())) for name in names]
    return _markdown(lines)


def _cells(row: Row, value: float, baseline: float | None) -> tuple[str, ...]:
    result = _number(value)
    ratio = f"{value / baseline:.2f}" if baseline else ""
    aim = ""
    if row.max_value is not None:
        aim = f"≤ {row.max_value:,}"
        if value > row.max_value:
            result = f"**{result}**"
    if row.max_ratio is not None and baseline:
        aim = f"ratio ≤ {row.max_ratio}"
        if value > row.max_ratio * baseline:
            ratio = f"**{ratio}**"
    return row.node, _UNITS[row.figure], result, "" if baseline is None else _number(baseline), ratio, aim


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _markdown(lines: Iterable[Iterable[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
