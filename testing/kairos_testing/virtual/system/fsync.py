"""Lets fsync take the time that its computer's disk needs, and notes each event loop that waits for one.

Nothing is raised here, where the code under test could catch it. The worker judges the stalls at the run's end.
"""

from __future__ import annotations

import asyncio
import os
import sys
import traceback
from collections.abc import Iterable
from dataclasses import dataclass
from types import FrameType

from kairos_testing.virtual.system.kernel import kernel, replace, sleep

SHOWN_CALLS = 6
"""The innermost calls that a report lists. They lead from the fsync to the coroutine or callback that has caused it."""

_HIDDEN = (os.path.dirname(__file__), os.path.dirname(os.__file__) + "/asyncio/")


@dataclass(frozen=True, slots=True)
class Stall:
    """An event loop's wait for the disk. `files` have the code on its stack, and on that of a thread it waits for."""

    calls: str
    files: frozenset[str]


stalls: dict[Stall, str] = {}
"""The first machine on which each has happened."""


def wait_for_disk(*_: object) -> None:
    """`os.fsync`."""
    forbid_on_loop()
    if seconds := kernel.process.computer.fsync_time:
        kernel.keep_busy(seconds)
        sleep(seconds)
    for frame in kernel.process.locked_loops:  # it waits for this thread's result, or for a lock
        _note(frame)


def forbid_on_loop() -> None:
    """Note a stall if this thread has a running event loop."""
    if asyncio._get_running_loop() is not None:
        _note(sys._getframe())


def report(found: Iterable[Stall] = stalls) -> str:
    """Return where event loops have waited for the disk, or "" if there is no stall."""
    machines = {each.calls: stalls[each] for each in found}
    return "".join(
        f"{calls}an event loop on {machine} waits for fsync here. Call this through finish_in_thread\n"
        for calls, machine in machines.items()
    )


def _note(frame: FrameType) -> None:
    computer = kernel.process.computer
    if computer.root:  # the scenario itself may prepare files as it likes
        calls = [each for each in traceback.extract_stack(frame) if not each.filename.startswith(_HIDDEN)]
        files = frozenset(each.filename for each in (*calls, *traceback.extract_stack()))
        stalls.setdefault(Stall("".join(traceback.format_list(calls[-SHOWN_CALLS:])), files), computer.name)


def install() -> None:
    replace(os, fsync=wait_for_disk, fdatasync=wait_for_disk, sync=wait_for_disk)
