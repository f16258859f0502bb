"""Run tests in two lanes beside each other: `system` for those that mostly wait, `processor` for all others.

    pytest --dist load --tx '4*popen//lane=system' --tx '2*popen//lane=processor//nice=5'

Tests with real processes wait for timers and use less than half a processor each. So there are more of them at a time
than processors, and the others fill the gaps; `nice` keeps them from holding up whoever waits for a deadline. Each
worker collects only the tests of its lane. Where pytest has no such workers, this plugin only tells how to run a
failed test alone.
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
"""Seconds after which a test of the processor lane counts as hanging, unless it says otherwise. It gives way to the
other lane, so that a time which is ample for a test alone may pass while it waits."""

CHUNKS = {SYSTEM: 1}
CHUNK = 2
"""Tests that a worker is given at a time: one where each takes seconds, so that none waits behind another; CHUNK in
the other lane. There a worker whose tests are quick is given more than it ends, so that it waits for no message; of the
long tests, which come first, it has no more than these."""

TOLD = 20
"""Failed tests for which the command is told that runs them alone."""


# -- in each worker ---------------------------------------------------------------------------------------------------


def lane_of(config: pytest.Config) -> str | None:
    """Return the lane of this worker; None where tests do not run in lanes."""
    lane: str | None = getattr(config, "workerinput", {}).get("lane")
    return lane


def _take_own_share() -> None:
    """Give this worker a session of its own, with the priority that `nice` gave it.

    Linux shares the processors among sessions first, and `nice` counts only within one (sched(7), autogroup). Agents
    have a session each: in a common one, all workers together would get as much time as one agent.
    """
    os.setsid()
    with suppress(OSError):  # a kernel without autogroups
        Path("/proc/self/autogroup").write_text(str(os.nice(0)))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare a worker of the system lane the import of modules that have no test for it."""
    if lane_of(config) != SYSTEM or not collection_path.name.startswith("test_"):
        return None
    return True if "mark.system" not in collection_path.read_text() else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep the tests of the worker's lane, the long ones first: one that begins last keeps all waiting."""
    lane = lane_of(config)
    if lane is None:
        return
    mine = [item for item in items if (item.get_closest_marker(SYSTEM) is not None) == (lane == SYSTEM)]
    items[:] = sorted(mine, key=_length, reverse=True)
    for item in mine:
        if lane != SYSTEM and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(HANG_TIMEOUT))


def _length(item: pytest.Item) -> float:
    """Return how long a test says that it may take; simulations count as longer than the rest."""
    timeout = item.get_closest_marker("timeout")
    seconds = float(timeout.args[0]) if timeout and timeout.args else 0.0
    return max(seconds, 1.0 if item.get_closest_marker("simulation") else 0.0)


# -- in the process that hands out the tests --------------------------------------------------------------------------


class Lanes:
    """A scheduler of pytest-xdist: one of its own schedulers for each lane."""

    def __init__(self, session: pytest.Session, log: Producer) -> None:
        from execnet import XSpec
        from xdist.scheduler import LoadScheduling
        from xdist.workermanage import parse_tx_spec_config

        self._session = session
        self._lanes: dict[str | None, LoadScheduling] = {}
        for lane, workers in Counter(XSpec(spec).lane for spec in parse_tx_spec_config(session.config)).items():
            self._lanes[lane] = LoadScheduling(session.config, log)
            self._lanes[lane].numnodes = workers
            self._lanes[lane].maxschedchunk = CHUNKS.get(lane, CHUNK)

    def _of(self, node: WorkerController) -> LoadScheduling:
        return self._lanes[node.gateway.spec.lane]

    @property
    def nodes(self) -> list[WorkerController]:
        """The workers of all lanes."""
        return [node for lane in self._lanes.values() for node in lane.nodes]

    @property
    def collection_is_completed(self) -> bool:
        """Whether all workers have said which tests they have."""
        return all(lane.collection_is_completed for lane in self._lanes.values())

    @property
    def tests_finished(self) -> bool:
        """Whether no lane has a test to hand out."""
        return all(lane.tests_finished for lane in self._lanes.values())

    @property
    def has_pending(self) -> bool:
        """Whether tests are under way in some lane."""
        return any(lane.has_pending for lane in self._lanes.values())

    def add_node(self, node: WorkerController) -> None:
        """Take in a worker."""
        self._of(node).add_node(node)

    def add_node_collection(self, node: WorkerController, collection: Sequence[str], *groups: Any) -> None:
        """Note the tests that a worker has."""
        self._of(node).add_node_collection(node, collection, *groups)

    def mark_test_complete(self, node: WorkerController, item_index: int, duration: float = 0) -> None:
        """Give a worker that has ended a test the next one."""
        self._of(node).mark_test_complete(node, item_index, duration)

    def mark_test_pending(self, item: str) -> None:
        """Run a test again, in the lane that has it."""
        for lane in self._lanes.values():
            if item in (lane.collection or ()):
                lane.mark_test_pending(item)

    def remove_pending_tests_from_node(self, node: WorkerController, indices: Sequence[int]) -> None:
        """Take back tests that a worker has not begun."""
        self._of(node).remove_pending_tests_from_node(node, indices)

    def remove_node(self, node: WorkerController) -> str | None:
        """Forget a worker; return the test in which it crashed, if it did."""
        return self._of(node).remove_node(node)

    def schedule(self) -> None:
        """Begin in every lane."""
        for lane in self._lanes.values():
            lane.schedule()
        # pytest-xdist takes the number of the last worker for that of all.
        self._session.testscollected = sum(len(lane.collection or ()) for lane in self._lanes.values())


class Controller:
    """The hooks of the process that hands out the tests."""

    def __init__(self) -> None:
        self._session: pytest.Session | None = None

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        """Keep the session, whose number of tests the scheduler knows."""
        self._session = session

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: WorkerController) -> None:
        """Tell a worker its lane."""
        node.workerinput["lane"] = node.gateway.spec.lane

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_make_scheduler(self, config: pytest.Config, log: Producer) -> Lanes | None:
        """Schedule by lanes where workers have any."""
        assert self._session is not None
        return Lanes(self._session, log) if any("lane=" in spec for spec in config.getvalue("tx")) else None

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Say how each test that failed is run alone."""
        reports = [*terminalreporter.getreports("failed"), *terminalreporter.getreports("error")]
        failed = list(dict.fromkeys(report.nodeid for report in reports if "::" in report.nodeid))
        if failed:
            terminalreporter.section("to run one alone")
        for nodeid in failed[:TOLD]:
            terminalreporter.write_line(f"./run test '{nodeid}'")


def pytest_configure(config: pytest.Config) -> None:
    """Register the hooks that only the first process needs; set the workers of lanes apart."""
    if lane_of(config) is not None:
        _take_own_share()
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Controller(), "lanes-controller")
