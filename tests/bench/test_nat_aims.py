"""The aims by which the benchmark `nat` judges a cell."""

from importlib import import_module
from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def benchmarks(monkeypatch):
    monkeypatch.syspath_prepend(str(Path(__file__).parents[2] / "bench"))


@pytest.mark.parametrize(
    ("cell", "ours", "theirs", "after_advice", "missed"),
    [
        ("home:symmetric", [9] * 19 + [None], [], 5, []),
        ("home:symmetric", [9] * 18 + [None] * 2, [], 5, ["connects in fewer than 19 of 20 runs"]),
        ("home:home", [3, 4, 9], [2, 3, 4], None, []),
        ("home:home", [3, 6, 9], [2, 3, 4], None, ["is slower than the other commit"]),
        ("home:home", [3, None], [3, 3], 5, ["connects less often than the other commit"]),
        ("home:no-udp", [None], [None], None, ["does not connect after the doctor's advice"]),
    ],
)
def test_a_missed_aim_is_reported(cell, ours, theirs, after_advice, missed):
    nat = import_module("nat")
    new = [nat.Run(cell, "", seconds=each, seconds_after_advice=after_advice) for each in ours]
    old = [nat.Run(cell, "", is_ours=False, seconds=each) for each in theirs]
    assert list(nat.missed_aims(new, old)) == missed
