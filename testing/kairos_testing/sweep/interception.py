"""Finds the steps of Kairos' processes in the simulation, and lets their writes fail.

The changes that SQLite makes in C are no steps, and neither are those of Kubernetes and restic.
"""

from __future__ import annotations

import errno
import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import PurePath
from stat import S_ISDIR
from traceback import walk_stack
from typing import Any

from kairos_testing.sweep.plan import Fault, Step
from kairos_testing.virtual.system import sockets
from kairos_testing.virtual.system.files import real, unresolve
from kairos_testing.virtual.system.kernel import Computer, Process, kernel, os_error, replace, wait

SITE_CALLS = 6
"""The calls that tell two steps apart. With more, the same write counts once for each way to reach it."""

_CHANGED_PATH = {"rename": 1, "replace": 1, "link": 1, "symlink": 1, "unlink": 0, "rmdir": 0}
"""The functions that change a directory, with the position of the path that they change."""

_PLUMBING = ("files", "trees", "client", "retries", "blocking")
"""The modules through which many steps pass. Their calls would hide those that differ."""

_IN_MEMORY = ("/proc", "/run", "/dev", "/sys", "/tmp")
_REQUEST = re.compile(rb"(POST|PUT|PATCH|DELETE) ([^\s?]+)")
_ID = re.compile(r"12D3\w+|[0-9a-f]{6,}[\w-]*|(?<![a-z])\d+(?![a-z])|(?<=/tmp)\w{8}|(?<=/)[0-9a-f]{2}(?=/|$)")

_ON_NODE = (Fault.POWER_CUT, Fault.LOST_MACHINE)
_ON_LAPTOP = (Fault.KILLED_COMMAND, Fault.CTRL_C, Fault.CLOSED_LID)

Choose = Callable[[Step, Sequence[Fault]], Fault | None]
"""Gets a step and the faults that are possible there, and returns the one that strikes."""


class Interception:
    """Wraps the simulation's system calls for good. Until `stop`, it lets `choose` decide at each step.

    `roles` has the machines that faults may strike, by their names.
    """

    def __init__(self, roles: Mapping[str, str], choose: Choose) -> None:
        self._roles = roles
        self._choose: Choose | None = choose
        self.full_disk: Computer | None = None
        """The machine on which Kairos can write no file."""
        for name, position in _CHANGED_PATH.items():
            setattr(os, name, partial(self._change, name, position, getattr(os, name)))
        replace(os, fsync=partial(self._sync, os.fsync))
        send = sockets.Socket.send
        replace(sockets.Socket, send=lambda socket, data, flags=0: self._sent(data, send(socket, data, flags)))

    def stop(self) -> None:
        """Let no further step count."""
        self._choose = None

    def _change(self, name: str, position: int, call: Callable[..., None], *arguments: Any, **keywords: Any) -> None:
        """A write fails before it has an effect, and the other faults strike after it."""
        if not self._is_watched():
            call(*arguments, **keywords)
            return
        path = os.fsdecode(arguments[position])
        is_creation = position > 0
        if is_creation and self._reach(name, path, [Fault.FAILED_WRITE]):
            raise os_error(errno.EIO, path)
        call(*arguments, **keywords)
        fault = self._reach(name, path, self._interruptions())
        if fault in (*_ON_NODE, Fault.KILLED_COMMAND):
            _stop_others(fault)
            while True:
                wait(None)

    def _sync(self, call: Callable[[int], None], descriptor: int) -> None:
        """A file's data needs space when it is flushed. A directory's flush fails after the change is visible."""
        is_directory = S_ISDIR(real.fstat(descriptor).st_mode)
        if self._is_watched():
            path = unresolve(real.readlink(f"/proc/self/fd/{descriptor}"))
            fault = self._reach("fsync", path, [Fault.FAILED_WRITE if is_directory else Fault.FULL_DISK])
            if fault is Fault.FAILED_WRITE:
                raise os_error(errno.EIO)
            if fault is Fault.FULL_DISK:
                self.full_disk = kernel.process.computer
        if self.full_disk is kernel.process.computer and not is_directory and _is_kairos(kernel.process):
            raise os_error(errno.ENOSPC)
        call(descriptor)

    def _sent(self, data: Any, size: int) -> int:
        """The thread goes on until it waits, so the request's body arrives too, but its answer does not."""
        if self._is_watched() and (request := _REQUEST.match(bytes(data))):
            fault = self._reach(request[1].decode(), request[2].decode(), self._interruptions())
            if fault in (*_ON_NODE, Fault.KILLED_COMMAND):
                _stop_others(fault)
        return size

    def _is_watched(self) -> bool:
        process = kernel.process
        if self._choose is None or kernel.thread is None or process.code is not None:  # the simulation itself acts
            return False
        return process.computer.name in self._roles and _is_kairos(process)

    def _interruptions(self) -> Sequence[Fault]:
        return _ON_LAPTOP if self._roles[kernel.process.computer.name] == "laptop" else _ON_NODE

    def _reach(self, call: str, path: str, faults: Sequence[Fault]) -> Fault | None:
        if self._choose is None or path.startswith(_IN_MEMORY):
            return None
        shape = _ID.sub("*", path) if path.startswith("/") else "*"  # a relative one is in a tree that is deleted
        step = Step(role=self._roles[kernel.process.computer.name], call=call, path=shape, site=_site())
        return self._choose(step, faults)


def _is_kairos(process: Process) -> bool:
    """Return True for a node's agent, a command, and their children in Python. A laptop's bridge only relays."""
    line = " ".join(process.command)
    return "kairos_" in line and "kairos_testing" not in line and "bridge" not in process.command


def _site() -> str:
    """Return the running calls in Kairos. Lines count from the start of their function, so other edits keep them."""
    calls = []
    for frame, line in walk_stack(sys._getframe()):
        package = frame.f_globals["__name__"].partition(".")[0]
        module = PurePath(frame.f_code.co_filename).stem
        if package.startswith("kairos_") and package != "kairos_testing" and module not in _PLUMBING:
            calls.append(f"{module}.{frame.f_code.co_name}+{line - frame.f_code.co_firstlineno}")
    return " ".join(calls[:SITE_CALLS]) or "a thread"


def _stop_others(fault: Fault | None) -> None:
    """Let no thread of the machine or command run again before the scenario has ended it."""
    stopped = kernel.process if fault is Fault.KILLED_COMMAND else kernel.process.computer
    stopped.stopped = []
