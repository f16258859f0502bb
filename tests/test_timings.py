"""`scripts/timings.py`, which records the wall and CPU time of each test."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import timings
from timings import Cost, CpuClock, costliest, costs_by_directory, read_table, write_table

SCRIPTS = Path(__file__).parents[1] / "scripts"
LANES = ("-p", "xdist.plugin", "-p", "lanes", "--dist=load", "--tx=popen//lane=system", "--tx=popen//lane=cpu")

WORK = 0.2
"""The CPU seconds that BUSY uses at least, however busy the machine is."""

BUSY = f"import time\nwhile time.process_time() < {WORK}: pass"

MODULE = f"""
import subprocess, sys, pytest

@pytest.mark.system
def test_child(): subprocess.run([sys.executable, "-c", {BUSY!r}])

def test_nothing(): pass
"""


def run(directory: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Run the tests of MODULE, with neither plugins nor options of this run."""
    (directory / "pytest.ini").write_text("[pytest]\nmarkers = system\n")
    (directory / "test_module.py").write_text(MODULE)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(SCRIPTS), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "timings", "--times=build/times.csv", "--basetemp=tmp", *options]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)


def test_a_run_in_lanes_updates_the_table_and_counts_child_processes(tmp_path: Path) -> None:
    write_table(tmp_path / "build/times.csv", {"test_module.py::test_child": Cost(0, 0)})
    done = run(tmp_path, *LANES)
    assert done.returncode == 0, done.stdout
    table = read_table(tmp_path / "build/times.csv")
    assert list(table) == ["test_module.py::test_child", "test_module.py::test_nothing"]
    assert table["test_module.py::test_child"].cpu > WORK / 2
    assert table["test_module.py::test_child"].wall > WORK / 2
    assert "  test_module.py::test_child\n" in done.stdout


def test_a_partial_run_keeps_the_times_of_the_other_tests(tmp_path: Path) -> None:
    write_table(tmp_path / "build/times.csv", {"test_module.py::test_child": Cost(7, 5)})
    run(tmp_path, "-k", "nothing")
    table = read_table(tmp_path / "build/times.csv")
    assert table["test_module.py::test_child"] == Cost(7, 5)
    assert "test_module.py::test_nothing" in table


def test_a_table_that_cannot_be_written_does_not_fail_the_run(tmp_path: Path) -> None:
    (tmp_path / "build").write_text("a file")
    done = run(tmp_path, "-k", "nothing")
    assert done.returncode == 0
    assert "the times were not recorded: " in done.stdout


def test_the_clock_counts_an_orphan_exactly_if_it_claims_to_count_labs() -> None:
    clock = CpuClock()
    before = clock.seconds()
    # The shell exits at once, and the pipe closes when the orphan does.
    subprocess.run(["sh", "-c", '"$@" &', "-", sys.executable, "-c", BUSY], stdout=subprocess.PIPE, check=True)
    assert (clock.seconds() - before > WORK * 0.75) == clock.counts_labs


def test_without_a_counter_of_the_kernel_the_clock_still_counts_children(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timings, "PERF_EVENT_OPEN", {})
    clock = CpuClock()
    before = clock.seconds()
    subprocess.run([sys.executable, "-c", BUSY], check=True)
    assert clock.seconds() - before > WORK / 2
    assert not clock.counts_labs


@pytest.mark.parametrize(
    "content", [b"\xff\0", b"other,columns\n1,2\n", b"test,wall,cpu\na,1\n", b"test,wall,cpu\na,b,c"]
)
def test_a_damaged_table_counts_as_empty(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "times.csv").write_bytes(content)
    assert read_table(tmp_path / "times.csv") == {}


def test_the_table_keeps_ids_with_commas_and_quotes(tmp_path: Path) -> None:
    costs = {'tests/test_a.py::test_b[1,"2"]': Cost(1.5, 0.25)}
    write_table(tmp_path / "times.csv", costs)
    assert read_table(tmp_path / "times.csv") == costs


def test_times_are_added_up_by_plugin_and_by_directory() -> None:
    costs = {
        "plugins/fleet/tests/test_a.py::test_one": Cost(1, 2),
        "plugins/fleet/tests/rollout/test_b.py::test_two": Cost(3, 4),
        "tests/system/deploy/test_c.py::test_three": Cost(5, 6),
        "tests/test_d.py::test_four[a/b]": Cost(7, 8),
    }
    assert costs_by_directory(costs) == {"plugins/fleet": Cost(4, 6), "tests/system": Cost(5, 6), "tests": Cost(7, 8)}


def test_the_summary_starts_with_the_most_cpu_time_and_adds_up_the_rest() -> None:
    lines = costliest({f"test_{number}": Cost(1, number) for number in range(timings.SHOWN + 3)})
    assert lines[0].endswith(f"test_{timings.SHOWN + 2}")
    assert lines[-1].split() == ["3.0", "3.0", "3", "more"]
