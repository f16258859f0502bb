"""Runs tests in two groups of workers, called lanes: `system` for tests that mostly wait, and `cpu` for all others.

    pytest --dist load --tx '4*popen//lane=system' --tx '2*popen//lane=cpu//nice=5'

System tests wait for timers and use less than half a CPU each, so they get more workers than there are CPUs. The other
tests fill the gaps, and `nice` keeps them from delaying tests with deadlines. Each worker collects only its lane's
tests. Without lanes, this plugin only prints each failure when it happens, and the command to rerun its test.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from xdist.remote import Producer
    from xdist.scheduler import LoadScheduling
    from xdist.workermanage import WorkerController

SYSTEM = "system"

HANG_TIMEOUT = 600.0
"""The default timeout in seconds in the cpu lane. It is long, because this lane has a lower priority."""

CHUNKS = {SYSTEM: 1}
CHUNK = 2
"""Tests sent to a worker at a time: one in the system lane, so that no slow test queues behind another, and CHUNK or
--maxschedchunk in the cpu lane. Workers with fast tests are sent more than they finish; slow tests come first."""

# The lines of a long error that are printed when a test fails. The summary at the end has the whole traceback.
FIRST_ERROR_LINES = 10
LAST_ERROR_LINES = 30

MAX_RERUN_HINTS = 20
"""The most failed tests for which a rerun command is printed."""


# -- in each worker ---------------------------------------------------------------------------------------------------


def lane_of(config: pytest.Config) -> str | None:
    """Return this pytest worker's lane (`system` or `cpu`), or None if the workers are not divided into lanes."""
    lane: str | None = getattr(config, "workerinput", {}).get("lane")
    return lane


def _start_own_session() -> None:
    """Start a new process session for this pytest worker, and set the session's `nice` priority.

    Linux divides CPU time among sessions first, and `nice` applies only within one (sched(7), autogroup). Each agent
    has its own session, so workers in a shared session would together get as much time as one agent.
    """
    os.setsid()
    with suppress(OSError):  # a kernel without autogroups
        Path("/proc/self/autogroup").write_text(str(os.nice(0)))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """In workers for system tests, skip importing the modules that have no system test."""
    if lane_of(config) != SYSTEM or not collection_path.name.startswith("test_"):
        return None
    return True if "mark.system" not in collection_path.read_text() else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep only the tests for this worker's group (lane). Sort them longest first, so that no long test starts last."""
    lane = lane_of(config)
    if lane is None:
        return
    mine = [item for item in items if (item.get_closest_marker(SYSTEM) is not None) == (lane == SYSTEM)]
    items[:] = sorted(mine, key=_length, reverse=True)
    for item in mine:
        if lane != SYSTEM and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(HANG_TIMEOUT))


def _length(item: pytest.Item) -> float:
    """Estimate a test's duration from its timeout. Among tests without a timeout, simulations count as the longest."""
    timeout = item.get_closest_marker("timeout")
    seconds = float(timeout.args[0]) if timeout and timeout.args else 0.0
    return max(seconds, 1.0 if item.get_closest_marker("simulation") else 0.0)


# -- in the controller process ----------------------------------------------------------------------------------------


class Lanes:
    """A pytest-xdist scheduler that uses a separate load scheduler for each group of workers (lane)."""

    def __init__(self, session: pytest.Session, log: Producer) -> None:
        from execnet import XSpec
        from xdist.scheduler import LoadScheduling
        from xdist.workermanage import parse_tx_spec_config

        self._session = session
        self._lanes: dict[str | None, LoadScheduling] = {}
        for lane, workers in Counter(XSpec(spec).lane for spec in parse_tx_spec_config(session.config)).items():
            self._lanes[lane] = LoadScheduling(session.config, log)
            self._lanes[lane].numnodes = workers
            self._lanes[lane].maxschedchunk = CHUNKS.get(lane, session.config.option.maxschedchunk or CHUNK)

    def _of(self, node: WorkerController) -> LoadScheduling:
        return self._lanes[node.gateway.spec.lane]

    @property
    def nodes(self) -> list[WorkerController]:
        """The pytest workers of all groups (lanes)."""
        return [node for lane in self._lanes.values() for node in lane.nodes]

    @property
    def collection_is_completed(self) -> bool:
        """True once all workers have reported their tests."""
        return all(lane.collection_is_completed for lane in self._lanes.values())

    @property
    def tests_finished(self) -> bool:
        """True if no group of workers (lane) has a test left to schedule."""
        return all(lane.tests_finished for lane in self._lanes.values())

    @property
    def has_pending(self) -> bool:
        """True if any group of workers (lane) has unfinished tests."""
        return any(lane.has_pending for lane in self._lanes.values())

    def add_node(self, node: WorkerController) -> None:
        """Add a pytest worker to its group (lane)."""
        self._of(node).add_node(node)

    def add_node_collection(self, node: WorkerController, collection: Sequence[str], *groups: Any) -> None:
        """Record the tests that a worker collected."""
        self._of(node).add_node_collection(node, collection, *groups)

    def mark_test_complete(self, node: WorkerController, item_index: int, duration: float = 0) -> None:
        """Send the next test to a worker that has finished one."""
        self._of(node).mark_test_complete(node, item_index, duration)

    def mark_test_pending(self, item: str) -> None:
        """Schedule a test again in its group of workers (lane)."""
        for lane in self._lanes.values():
            if item in (lane.collection or ()):
                lane.mark_test_pending(item)

    def remove_pending_tests_from_node(self, node: WorkerController, indices: Sequence[int]) -> None:
        """Take back tests that a worker has not started."""
        self._of(node).remove_pending_tests_from_node(node, indices)

    def remove_node(self, node: WorkerController) -> str | None:
        """Remove a worker, and return the test in which it crashed, if any."""
        return self._of(node).remove_node(node)

    def schedule(self) -> None:
        """Start scheduling tests in every group of workers (lane)."""
        for lane in self._lanes.values():
            lane.schedule()
        # pytest-xdist would use the last worker's test count as the total.
        self._session.testscollected = sum(len(lane.collection or ()) for lane in self._lanes.values())


class Controller:
    """The pytest hooks of the pytest-xdist controller process."""

    def __init__(self) -> None:
        self._session: pytest.Session | None = None

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        """Store the pytest session, so that the scheduler can set the session's test count."""
        self._session = session

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: WorkerController) -> None:
        """Tell a pytest worker which group of workers (lane) it belongs to."""
        node.workerinput["lane"] = node.gateway.spec.lane

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_make_scheduler(self, config: pytest.Config, log: Producer) -> Lanes | None:
        """Use the `Lanes` scheduler if the workers are divided into groups (lanes)."""
        assert self._session is not None
        return Lanes(self._session, log) if any("lane=" in spec for spec in config.getvalue("tx")) else None

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Print a failure's error at once. pytest prints it only when the run ends, which may be hours later."""
        assert self._session is not None
        terminal = self._session.config.pluginmanager.get_plugin("terminalreporter")
        if report.failed and terminal is not None:
            lines = [line for line in report.longreprtext.splitlines() if line.startswith(("> ", "E "))]
            if len(lines) > FIRST_ERROR_LINES + LAST_ERROR_LINES:  # a transcript ends with the cause
                lines[FIRST_ERROR_LINES:-LAST_ERROR_LINES] = ["..."]
            terminal.write_line("\n".join(["", f"{report.nodeid} failed:", *lines]), red=True)
            terminal.flush()

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print the command that reruns each failed test."""
        reports = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
        failed = list(dict.fromkeys(report.nodeid for report in reports if "::" in report.nodeid))
        if failed:
            terminalreporter.section("to rerun a failed test")
        option = " --thorough" if terminalreporter.config.getoption("thorough", False) else ""
        for nodeid in failed[:MAX_RERUN_HINTS]:
            terminalreporter.write_line(f"./run test '{nodeid}'{option}")


def pytest_configure(config: pytest.Config) -> None:
    """In the pytest controller, register the hooks. In a worker that has a lane, start a new process session."""
    if lane_of(config) is not None:
        _start_own_session()
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Controller(), "lanes-controller")
