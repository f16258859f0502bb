"""A pytest plugin that records the wall and CPU time of each test in a table, and prints where the time went.

    pytest --times build/test-times.csv

Both times include the test's fixtures, so a shared fixture counts for the first test that uses it.

The CPU time includes every process that a test starts, also in its labs. These are not counted:
- the collection of the tests, and the kernel's own threads;
- what a test starts through `sudo` or another setuid program;
- the processes of labs, if the kernel refuses `perf_event_open`, as in most containers. The summary then says so.
"""

from __future__ import annotations

import csv
import ctypes
import os
import platform
import struct
import sys
from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

SHOWN = 12
"""The rows of each list in the summary."""

# From linux/perf_event.h, and the kernel's tables of system calls.
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
PERF_TYPE_SOFTWARE = 1
PERF_COUNT_SW_TASK_CLOCK = 1
PERF_ATTR_SIZE_VER0 = 64
PERF_FLAG_FD_CLOEXEC = 8
INHERIT = 1 << 1
EXCLUDE_KERNEL = 1 << 5  # required of users other than root; the task clock counts the kernel's time regardless


@dataclass(frozen=True, slots=True)
class Cost:
    """The time that one or more tests took, in seconds."""

    wall: float = 0.0
    cpu: float = 0.0

    def __add__(self, other: Cost) -> Cost:
        return Cost(self.wall + other.wall, self.cpu + other.cpu)


def total(costs: Iterable[Cost]) -> Cost:
    """Return the sum of the costs."""
    return sum(costs, Cost())


def read_table(file: Path) -> dict[str, Cost]:
    """Return the cost of each test by its id. A missing or damaged table counts as empty."""
    try:
        with file.open(newline="", encoding="utf-8") as stream:
            return {row["test"]: Cost(float(row["wall"]), float(row["cpu"])) for row in csv.DictReader(stream)}
    except OSError, KeyError, TypeError, ValueError, csv.Error:
        return {}


def write_table(file: Path, costs: Mapping[str, Cost]) -> None:
    """Replace the table. Raises OSError."""
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_name(f"{file.name}.{os.getpid()}")
    with partial.open("w", newline="", encoding="utf-8", errors="backslashreplace") as stream:
        table = csv.writer(stream, lineterminator="\n")
        table.writerow(["test", "wall", "cpu"])
        table.writerows([test, f"{cost.wall:.4f}", f"{cost.cpu:.4f}"] for test, cost in sorted(costs.items()))
    partial.replace(file)


def directory_of(test: str) -> str:
    """Return the plugin, or the directory in `tests`, that a test belongs to."""
    return "/".join(Path(test.partition("::")[0]).parent.parts[:2]) or "."


def costs_by_directory(costs: Mapping[str, Cost]) -> dict[str, Cost]:
    """Return the total of each plugin, and of each directory in `tests`."""
    totals: dict[str, Cost] = defaultdict(Cost)
    for test, cost in costs.items():
        totals[directory_of(test)] += cost
    return totals


def costliest(costs: Mapping[str, Cost]) -> list[str]:
    """Return a line for each of the entries that used the most CPU, and one for the rest."""
    ranked = sorted(costs.items(), key=lambda entry: entry[1].cpu, reverse=True)
    rows = ranked[:SHOWN]
    if rest := ranked[SHOWN:]:
        rows.append((f"{len(rest)} more", total(cost for _, cost in rest)))
    return [f"{cost.wall:8.1f} {cost.cpu:8.1f}  {name}" for name, cost in rows]


class CpuClock:
    """Counts the CPU time of this process and of all that it starts from now on.

    The usual counters include only children that were waited for. They miss a lab's processes, which a fork server
    starts and the kernel kills. A counter of perf_event_open(2) is inherited by every descendant.
    """

    def __init__(self) -> None:
        self._counter = _open_counter()

    @property
    def counts_labs(self) -> bool:
        """False if the kernel has refused the counter, as it does in most containers."""
        return self._counter is not None

    def seconds(self) -> float:
        """Return the CPU time since an arbitrary start."""
        if self._counter is not None:
            try:
                return int.from_bytes(os.read(self._counter, 8), sys.byteorder) / 1e9
            except OSError:
                self._counter = None
        times = os.times()
        return times.user + times.system + times.children_user + times.children_system


def _open_counter() -> int | None:
    call = PERF_EVENT_OPEN.get(platform.machine())
    if call is None:
        return None
    flags = INHERIT | EXCLUDE_KERNEL
    attributes = struct.pack("=IIQ24xQ16x", PERF_TYPE_SOFTWARE, PERF_ATTR_SIZE_VER0, PERF_COUNT_SW_TASK_CLOCK, flags)
    numbers = map(ctypes.c_long, (0, -1, -1, PERF_FLAG_FD_CLOEXEC))  # this process, on any CPU, in no group
    descriptor: int = ctypes.CDLL(None).syscall(ctypes.c_long(call), attributes, *numbers)
    return descriptor if descriptor >= 0 else None


class Meter:
    """The hooks of a process that runs tests. It adds the CPU time of each phase of a test to the phase's report."""

    def __init__(self) -> None:
        self._clock = CpuClock()
        self._last = 0.0

    def pytest_runtest_logstart(self) -> None:
        """Leave out the time between tests."""
        self._last = self._clock.seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Add attributes to the report. pytest-xdist sends them to the controller."""
        report = yield
        now = self._clock.seconds()
        report.cpu = max(0.0, now - self._last)
        report.counts_labs = self._clock.counts_labs
        self._last = now
        return report


class Recorder:
    """The hooks of the process that gets all reports."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._costs: dict[str, Cost] = defaultdict(Cost)
        self._counts_labs = True
        self._outcome = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Add a phase to its test. The report of a crashed worker has no CPU time."""
        self._costs[report.nodeid] += Cost(report.duration, getattr(report, "cpu", 0.0))
        self._counts_labs &= getattr(report, "counts_labs", True)

    def pytest_sessionfinish(self) -> None:
        """Update the table. The rows of other tests stay."""
        if not self._costs:
            return
        try:
            write_table(self._file, read_table(self._file) | self._costs)
        except OSError as error:
            self._outcome = f"the times were not recorded: {error}"
        else:
            self._outcome = f"the time of each test is in {self._file}"

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print the totals and the costliest tests of this run."""
        if not self._costs:
            return
        terminalreporter.section("seconds of wall and CPU time")
        directories = costs_by_directory(self._costs)
        if len(directories) > 1:
            lines = [*costliest({"all tests": total(self._costs.values())}), *costliest(directories), ""]
            terminalreporter.write_line("\n".join(lines))
        terminalreporter.write_line("\n".join([*costliest(self._costs), self._outcome]))
        if not self._counts_labs:
            terminalreporter.write_line("the CPU time of labs is missing: the kernel refused perf_event_open(2)")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option that turns the plugin on."""
    parser.addoption("--times", metavar="FILE", help="record the wall and CPU time of each test in this CSV file")


def pytest_configure(config: pytest.Config) -> None:
    """Measure in each process, and record in the main one."""
    file = config.getoption("times")
    if file is None:
        return
    config.pluginmanager.register(Meter(), "timings-meter")
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(Path(file)), "timings-recorder")
