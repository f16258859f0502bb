"""The gaps that the benchmark `power_cuts` reports."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import Any

import pytest


@pytest.fixture
def gaps(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.syspath_prepend(str(Path(__file__).parents[2] / "bench"))
    return import_module("cutting.gaps")


def series(gaps: Any, results: str) -> list[Any]:
    """Return one request for each second. A dot is an answer."""
    return [gaps.Request(second, "" if each == "." else "timeout") for second, each in enumerate(results)]


def test_a_lucky_answer_ends_a_gap_but_not_the_failures(gaps: Any) -> None:
    found = gaps.gaps_between(reversed(series(gaps, "..xxxx.xx...")), 1, 11)
    assert found == gaps.Gaps(longest=5, last_failure=7, failed=6, total=11)


def test_failures_outside_of_the_period_do_not_count(gaps: Any) -> None:
    assert gaps.gaps_between(series(gaps, "xx...xx"), 2, 4) == gaps.Gaps(longest=1, last_failure=0, failed=0, total=3)


@pytest.mark.parametrize("results", ["", ".", ".xxx"])
def test_a_client_that_stops_getting_answers_has_a_gap_until_the_end(gaps: Any, results: str) -> None:
    assert gaps.gaps_between(series(gaps, results), 0, 60).longest == 60
