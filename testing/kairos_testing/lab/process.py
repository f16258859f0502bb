"""A process on a lab machine."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from kairos_testing.lab.namespaces import EXIT_TIMEOUT, LabError

_STOP_CHECK = 1.0
"""Seconds between two checks whether `nsenter` is stopped."""


class Started(Protocol):
    """A process that nsenter or a fork server started on a machine."""

    @property
    def returncode(self) -> int | None:
        """The exit code, or None if the process still runs. A negative code is the signal that killed it."""

    async def pid(self) -> int | None:
        """Return the pid as seen from outside the lab, or None if the process exited too early."""

    async def wait(self) -> int:
        """Wait until the process exits, and return its exit code."""


class Entered:
    """A command that runs through `nsenter`, as the only child of the `nsenter` process."""

    def __init__(self, nsenter: asyncio.subprocess.Process) -> None:
        self._nsenter = nsenter
        asyncio.get_running_loop().call_later(_STOP_CHECK, self._continue_with_child)

    @property
    def returncode(self) -> int | None:
        return self._nsenter.returncode

    async def pid(self) -> int | None:
        while self.returncode is None:
            if child := _child_of(self._nsenter.pid):
                return child
            await asyncio.sleep(0.005)
        return None

    async def wait(self) -> int:
        return await self._nsenter.wait()

    def _continue_with_child(self) -> None:
        """Continue `nsenter` when its child is not stopped any more, until it exits.

        It stops itself when its child is stopped, and systemd stops all processes for a moment when it shuts down. A
        stopped `nsenter` does not reap its child, and the machine cannot end before that.
        """
        if self.returncode is not None:
            return
        if _is_stopped(self._nsenter.pid):
            child = _child_of(self._nsenter.pid)
            if child is None or not _is_stopped(child):
                self._nsenter.send_signal(signal.SIGCONT)
        asyncio.get_running_loop().call_later(_STOP_CHECK, self._continue_with_child)


class Process:
    """A running process and its log. Created by `Machine.start`."""

    def __init__(self, name: str, log: Path, started: Started) -> None:
        self.name = name
        self.log = log
        self._started = started

    @classmethod
    async def spawn(cls, enter: Sequence[str], command: Sequence[str], log: Path, env: Mapping[str, str]) -> Process:
        """Start a command through nsenter, and append its output to a log. `enter` is the nsenter command prefix."""
        with log.open("ab") as file:
            nsenter = await asyncio.create_subprocess_exec(
                *enter,
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env=dict(env),
                start_new_session=True,
            )
        return cls(Path(command[0]).name, log, Entered(nsenter))

    @property
    def is_running(self) -> bool:
        return self._started.returncode is None

    async def pid(self) -> int:
        """Return the pid as seen from outside the lab. Raises LabError if the process has exited."""
        if self.is_running and (pid := await self._started.pid()):
            return pid
        raise LabError(f"{self.name} has exited ({self._started.returncode}): {self.last_lines()}")

    async def kill(self, number: signal.Signals = signal.SIGKILL) -> int:
        """Signal the process (not its children), wait until it exits, and return its exit code.

        Raises LabError if it does not exit.
        """
        if self.is_running:
            with suppress(LabError, ProcessLookupError):
                os.kill(await self.pid(), number)
        return await self.wait_for_exit()

    async def wait_for_exit(self) -> int:
        """Return the exit code of a process that was told to end. Raises LabError if it does not exit."""
        try:
            return await self.wait(EXIT_TIMEOUT)
        except TimeoutError:
            raise LabError(f"{self.name} did not exit within {EXIT_TIMEOUT:g} s: {self.last_lines()}") from None

    async def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit code (negative: killed by that signal). Raises TimeoutError."""
        async with asyncio.timeout(timeout):
            return await self._started.wait()

    def last_lines(self, count: int = 15) -> str:
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join(text.splitlines()[-count:])


def _is_stopped(pid: int) -> bool:
    with suppress(OSError):
        return _status_fields(pid)[0] == "T"
    return False


def _status_fields(pid: int) -> list[str]:
    """Return the fields after the name in /proc/PID/stat: the state, the parent's pid, and so on. Raises OSError."""
    # The name in parentheses may hold anything, so fields are counted from its end. proc(5)
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def _child_of(pid: int) -> int | None:
    # /proc/PID/task/PID/children would be simpler; not every kernel is built with it.
    for entry in Path("/proc").iterdir():
        if not entry.name.isdecimal():
            continue
        with suppress(OSError):
            if int(_status_fields(int(entry.name))[1]) == pid:
                return int(entry.name)
    return None
