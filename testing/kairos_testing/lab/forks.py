"""Starts Python commands on lab machines by forking a process that has already imported them."""

from __future__ import annotations

import asyncio
import json
import os
import select
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from types import TracebackType
from typing import IO

from kairos_testing.lab.namespaces import EXIT_TIMEOUT, LabError, Output

MAX_COMMAND_LINE = 2048
"""The bytes of its command line that a fork can show in /proc. A longer one is truncated."""


@dataclass(frozen=True, slots=True)
class Order:
    """A JSON request to the fork server: run `entry` (`package.module:function`) in the given namespaces."""

    entry: str
    argv: Sequence[str]
    environment: dict[str, str]
    namespaces: Sequence[str]
    has_ipv6: bool = True


class Fork:
    """A process that a `ForkServer` started, with the interface of `subprocess.Popen`."""

    def __init__(self, told: int) -> None:
        """Track a process that the fork server has started.

        `told` is the pipe with the fork server's messages. The pipe closes when the process exits.
        """
        self._told = told
        self._words = b""
        self.returncode: int | None = None

    def fileno(self) -> int:
        """Return the descriptor that is readable when the server has sent a message."""
        return self._told

    @property
    def pid(self) -> int | None:
        """The process id as seen from outside the lab. It is None until it is known, or if the start failed."""
        first, told, _ = self._words.partition(b"\n")
        return int(first) if told else None

    def hear(self) -> None:
        """Wait for one message from the fork server, and read it."""
        heard = os.read(self._told, 64)
        self._words += heard
        if not heard:
            os.close(self._told)
            numbers = self._words.split()
            self.returncode = int(numbers[1]) if len(numbers) > 1 else 1

    def poll(self) -> int | None:
        """Return the exit code, or None if the process still runs. A negative code is the signal that killed it."""
        while self.returncode is None and select.select([self], [], [], 0)[0]:
            self.hear()
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process exits, and return its exit code. Raises TimeoutError."""
        end = None if timeout is None else time.monotonic() + timeout
        while self.returncode is None:
            if not select.select([self], [], [], None if end is None else max(0.0, end - time.monotonic()))[0]:
                raise TimeoutError(f"process {self.pid} is still running after {timeout} s")
            self.hear()
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, unless it has exited."""
        while self.pid is None and self.returncode is None:
            self.hear()
        if self.poll() is None and self.pid is not None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class Followed:
    """A forked process whose exit the asyncio event loop watches. It implements `process.Started`."""

    def __init__(self, fork: Fork) -> None:
        self._fork = fork
        self._loop = asyncio.get_running_loop()
        self._begun = asyncio.Event()
        self._ended = asyncio.Event()
        self._loop.add_reader(fork.fileno(), self._hear, fork.fileno())

    @property
    def returncode(self) -> int | None:
        return self._fork.returncode

    async def pid(self) -> int | None:
        await self._begun.wait()
        return self._fork.pid

    async def wait(self) -> int:
        await self._ended.wait()
        return self._fork.wait()

    def kill(self) -> None:
        """Kill the process, and record its exit code if the process has already exited.

        In that case, `Fork.kill` reads the exit code before the event loop can.
        """
        descriptor = self._fork.fileno()
        self._fork.kill()
        self._note(descriptor)

    def _hear(self, descriptor: int) -> None:
        self._fork.hear()
        self._note(descriptor)

    def _note(self, descriptor: int) -> None:
        if self._fork.returncode is not None and not self._ended.is_set():
            self._loop.remove_reader(descriptor)
            self._ended.set()
        if self._fork.pid or self._ended.is_set():
            self._begun.set()


class ForkServer:
    """Starts Python commands on lab machines in milliseconds, by forking a process that has already imported them.

        with ForkServer({"kairos": "kairos_app.cli:main"}, ["kairos_testing.agents:preload"]) as forks:
            async with Lab(3, forks=forks) as lab: ...

    `programs` maps the names of commands to their functions. The functions in `preload` are called once, to import the
    needed modules. `path` is searched for modules first. Each program runs in a process of its own, as the command
    would, and exits with this process.
    """

    def __init__(self, programs: Mapping[str, str], preload: Sequence[str], path: Sequence[Path] = ()) -> None:
        self.programs = dict(programs)
        self._preload = preload
        self._path = path

    def __enter__(self) -> ForkServer:
        self._orders, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        path = os.pathsep.join([*map(str, self._path), *filter(None, [os.environ.get("PYTHONPATH")])])
        with theirs:
            server = [sys.executable, "-m", "kairos_testing.lab.forkserver", str(theirs.fileno()), *self._preload]
            self._server = subprocess.Popen(
                [*server, " " * MAX_COMMAND_LINE],
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=os.environ | {"LANG": "C.UTF-8", "PYTHONPATH": path},
                start_new_session=True,
            )
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._orders.close()  # the server exits when this socket closes, so also if we are killed
        self._server.wait()

    def start(  # noqa: PLR0913 - a keyword option
        self, namespaces: Sequence[str], command: Sequence[str], env: Mapping[str, str], stdout: IO[bytes],
        stderr: IO[bytes], *, has_ipv6: bool = True,
    ) -> Fork:  # fmt: skip
        """Start a command in the namespaces at the given paths. Raises LabError if the server has exited."""
        name, *arguments = command
        argv = [str(Path(sysconfig.get_path("scripts"), name)), *arguments]
        order = Order(self.programs[name], argv, dict(env), namespaces, has_ipv6)
        reading, writing = os.pipe()
        try:
            descriptors = [stdout.fileno(), stderr.fileno(), writing]
            socket.send_fds(self._orders, [json.dumps(asdict(order)).encode()], descriptors)
        except OSError as error:
            os.close(reading)
            raise LabError(
                f"the test lab's process launcher (fork server) has exited ({self._server.poll()}): {error}"
            ) from error
        finally:
            os.close(writing)
        return Fork(reading)

    async def run(
        self, namespaces: Sequence[str], command: Sequence[str], env: Mapping[str, str], timeout: float, *,
        has_ipv6: bool = True,
    ) -> Output:  # fmt: skip
        """Run a command to completion. Raises LabError after `timeout` seconds."""
        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            fork = self.start(namespaces, command, env, stdout, stderr, has_ipv6=has_ipv6)
            followed = Followed(fork)
            try:
                async with asyncio.timeout(timeout):
                    code = await followed.wait()
            except BaseException as error:
                followed.kill()
                with suppress(TimeoutError):  # the first error says more
                    await asyncio.wait_for(followed.wait(), EXIT_TIMEOUT)
                if isinstance(error, TimeoutError):
                    raise LabError(f"{' '.join(command[:2])} did not finish within {timeout:g} s") from None
                raise
            return Output(code, *(_text(file) for file in (stdout, stderr)))


def _text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")
