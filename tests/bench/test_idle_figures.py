"""How the benchmark of idle nodes counts events, and compares results with their aims."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

BENCH = Path(__file__).parents[2] / "bench"

TRACE = """\
family=AF_INET protocol=IPPROTO_TCP sport=0 dport=6443 saddr=10.1.0.2 oldstate=TCP_CLOSE newstate=TCP_SYN_SENT
filename=/usr/bin/sh pid=26623 old_pid=26623
filename=/usr/sbin/ip pid=26623 old_pid=26623
filename=/usr/bin/systemctl pid=26663 old_pid=26663
bdi 254:0: ino=1311 state=0x580000 flags=0x10
bdi 254:0: ino=1311 state=0x480010 flags=0x70
bdi (unknown): ino=7 state=0x0 flags=0x10
"""


@pytest.fixture(autouse=True)
def _benchmarks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(BENCH))


def figures(value: float) -> dict[str, float]:
    return dict.fromkeys(("traffic", "programs", "connections", "cpu", "memory", "written", "log lines"), value)


def test_a_program_and_its_wrapper_count_once() -> None:
    events = import_module("idling.meter").count_events(TRACE)
    assert dict(events) == {"connections": 1, "programs": 2, "programs: ip": 1, "programs: systemctl": 1}


def test_a_file_that_is_changed_twice_is_named_once() -> None:
    assert import_module("idling.meter").changed_inodes(TRACE) == {"1311"}


def test_a_node_is_compared_with_that_of_another_commit_and_a_missed_aim_is_bold() -> None:
    table = import_module("idling.table")
    ours = {table.WORKER: figures(100), table.METERED: figures(100)}
    lines = table.comparison(ours, dict.fromkeys(ours, figures(50)), "old").splitlines()
    assert "| worker | traffic, MB a day | 100 | 50 | 2.00 | ≤ 105 |" in lines
    assert "| metered worker | traffic, MB a day | **100** | 50 | 2.00 | ≤ 70 |" in lines
    assert "| worker | disk writes, MB a day | **100** | 50 | 2.00 | ≤ 0 |" in lines
    assert "| worker | CPU time, s a day | 100 | 50 | **2.00** | ratio ≤ 1.25 |" in lines
    assert "| worker | CPU time, s a day | 100 | 100 | 1.00 | ratio ≤ 1.25 |" in table.comparison(ours, ours, "old")


def test_without_another_commit_there_is_no_ratio() -> None:
    table = import_module("idling.table")
    assert "| worker | CPU time, s a day | 25 |  |  |  |" in table.comparison({table.WORKER: figures(25)}, {}, "")
