"""Collects the results of a test, and formats them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

from kairos_app.cli.output import format_columns, printable

MAX_ROWS = 20
"""Nodes above which the table shows only those with a failure."""

_CELLS = {"passed": "ok", "failed": "FAILED", "skipped": ""}


class Check(StrEnum):
    """The checks, by their names in JSON."""

    POD = "pod"
    NETWORK = "network"
    MTU = "mtu"
    SERVICE = "service"
    DNS = "dns"
    INGRESS = "ingress"
    STORAGE = "storage"
    CLEANUP = "cleanup"


_COLUMNS: list[Check] = [check for check in Check if check is not Check.CLEANUP]


class Failure(NamedTuple):
    """A failed check, its nodes, and the likely fix. A failure of the whole cluster has no `nodes`."""

    check: Check
    nodes: Sequence[str]
    message: str
    remedy: str

    def to_text(self) -> str:
        """Return the failure and its fix, on a line each."""
        place = f" on {', '.join(self.nodes)}" if self.nodes else ""
        lines = (f"{self.check.upper()} failed{place}: {self.message}", f"  Fix: {self.remedy}")
        return "\n".join(map(printable, lines))


class Report:
    """The result of each check on each node. `skipped` says why a check does not apply to the cluster."""

    def __init__(self, nodes: Iterable[str], skipped: Mapping[Check, str]) -> None:
        self.failures: list[Failure] = []
        self.skipped = skipped
        self._results = {node: dict.fromkeys(_COLUMNS, "skipped") for node in nodes}

    def succeed(self, check: Check, node: str) -> None:
        """Record that a check has passed on a node, unless another part of it has failed."""
        if self._results[node][check] != "failed":
            self._results[node][check] = "passed"

    def fail(self, check: Check, nodes: Sequence[str], message: str, remedy: str) -> None:
        """Record a failure."""
        self.failures.append(Failure(check, nodes, message, remedy))
        self.failures.sort(key=lambda each: list(Check).index(each.check))  # a cause comes before its effects
        for node in nodes:
            self._results[node][check] = "failed"

    def to_json(self) -> dict[str, Any]:
        """Return the output of --json."""
        return {
            "passed": not self.failures,
            "nodes": self._results,
            "failures": [each._asdict() for each in self.failures],
            "skipped": self.skipped,
        }

    def to_text(self) -> str:
        """Return the table, and each failure with its fix."""
        rows = [
            [node, *(_CELLS[result] for result in results.values())]
            for node, results in self._results.items()
            if len(self._results) <= MAX_ROWS or "failed" in results.values()
        ]
        lines = format_columns(["NODE", *(check.upper() for check in _COLUMNS)], rows).splitlines() if rows else []
        if hidden := len(self._results) - len(rows):
            lines.append(f"Nodes without a failure: {hidden}")
        lines.append("")
        lines += [f"{check.upper()} was skipped: {reason}." for check, reason in self.skipped.items()]
        lines += [line for each in self.failures for line in each.to_text().splitlines()]
        lines.append("The test has failed." if self.failures else "The test has passed.")
        return "\n".join(map(printable, lines))
