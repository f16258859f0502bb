"""The scheduler: virtual time, computers, processes and threads.

Every simulated thread is a greenlet. Exactly one runs, until it calls `wait`, and time passes only between threads.
A killed process is never resumed and never freed, so none of its `finally` blocks run, as after `kill -9`.
"""

from __future__ import annotations

import hashlib
import io
import itertools
import os
import re
import signal
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from random import Random
from types import FrameType
from typing import IO, Any, Protocol

from greenlet import greenlet

from kairos_testing.virtual.system import internals

EPOCH = 1_800_000_000.0
"""The Unix time at which every run begins: 15 January 2027."""

BRIEF = 0.11
"""A timer of fewer seconds shows that work is in progress, so `Kernel.skip` waits for it."""

TICK = 1e-6
"""The shortest wait in seconds. A shorter one would be rounded away after some years."""

_SOURCE_DIRECTORY = re.compile(rb'(?<=File ")/[^"]*/')
"""The part of a traceback that depends on where the code is installed."""

Sink = Callable[[bytes], object]


class Resource(Protocol):
    """Something that the operating system closes when its process ends."""

    def release(self) -> None: ...


@dataclass(eq=False, slots=True)
class Computer:
    """The hardware of a simulated machine. `root` is the real directory with its disk, or "" for the host's."""

    name: str
    address: str = "127.0.0.1"
    root: str = ""
    is_on: bool = True
    is_connected: bool = True
    booted: float = 0.0
    slept: float = 0.0  # seconds of suspension since the boot, which the monotonic clock omits
    suspended_at: float | None = None
    skipped: float = 0.0  # seconds that were skipped since the boot, except during a suspension
    clock_error: float = 0.0
    stopped: list[Thread] | None = None  # while it is frozen: the threads that are due
    blocked: frozenset[str] = frozenset()  # addresses
    full: tuple[str, ...] = ()  # directories without free space
    fsync_time: float = 0.0
    cpu: str = "x86_64"
    ports: dict[tuple[int, int], Any] = field(default_factory=dict)  # sockets, by their type and port


class Kernel:
    """The queue of future events, and the running thread. `now` is the seconds since the start of the run."""

    def __init__(self) -> None:
        self.now = 0.0
        self.skipped = 0.0
        self.busy_until = 0.0
        self.switches = 0
        self.delays = Random(0)
        self.entropy = Random(0)
        self.numbers = itertools.count(100)  # pids, and the order of events that are due together
        self.computers: dict[str, Computer] = {}  # by address
        self.processes: dict[int, Process] = {}
        self.killed: list[Thread] = []  # freeing a greenlet would run its `finally` blocks
        self.digest = hashlib.sha256()
        self.trace_file: IO[bytes] | None = None
        self.scheduler = greenlet.getcurrent()
        self.thread: Thread | None = None
        self.process = Process(Computer("test"), 1, sys.argv, os.environ, _write_to(1), _write_to(2))
        self._events: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []

    def at(self, delay: float, call: Callable[..., object], *arguments: Any) -> None:
        """Call a function after some seconds, between threads."""
        heappush(self._events, (self.now + delay, next(self.numbers), call, arguments))

    def soon(self, delay: float, call: Callable[..., object], *arguments: Any) -> None:
        """Like `at`, for work in progress."""
        self.keep_busy(delay)
        self.at(delay, call, *arguments)

    def has_events(self) -> bool:
        """Return True if anything will happen after the running thread has ended."""
        return bool(self._events)

    def keep_busy(self, seconds: float) -> None:
        """Let `skip` wait for that long."""
        self.busy_until = max(self.busy_until, self.now + seconds)

    def skip(self, seconds: float) -> None:
        """At the next quiet moment, move all clocks forward, as if all computers were frozen together."""
        while self.busy_until >= self.now:
            wait(self.busy_until - self.now + 100 * TICK)
        self.now += seconds
        self.skipped += seconds
        for computer in self.computers.values():
            if computer.suspended_at is None:
                computer.skipped += seconds

    def trace(self, event: str, data: bytes = b"") -> None:
        """Add an event to the digest by which runs are compared."""
        line = f"{self.now!r} {self.switches} {event} ".encode()
        self.digest.update(line + data)
        if self.trace_file:
            self.trace_file.write(line + repr(data[:200]).encode() + b"\n")

    def run(self, main: Callable[[], object]) -> None:
        """Run a function as the first process, until it returns. Raises RuntimeError if nothing could wake it."""
        first = self.process
        self.enter(first)
        first.start(main)
        while first.code is None:
            if not self._events:
                raise RuntimeError("deadlock: every simulated thread waits without a timeout")
            when, _, call, arguments = heappop(self._events)
            self.now = max(self.now, when)
            call(*arguments)

    def enter(self, process: Process) -> None:
        """Exchange the state of the interpreter that a real process has for itself."""
        self.process.prints_to_stderr = sys.stdout is self.process.stderr
        self.process = process
        sys.stdin = process.stdin
        sys.stdout = process.stderr if process.prints_to_stderr else process.stdout
        sys.stderr = process.stderr
        sys.argv = process.argv
        sys.orig_argv = process.command
        internals.use_process(process.environment, process.log_handlers)


class Process:
    """A process: its computer, command line, environment, standard streams, signal handlers and threads."""

    def __init__(  # noqa: PLR0913, PLR0917 - as many as a process has
        self,
        computer: Computer,
        pid: int,
        command: Sequence[str],
        environment: Mapping[str, str],
        stdout: Sink,
        stderr: Sink,
    ) -> None:
        self.computer = computer
        self.pid = pid
        self.parent = 0
        self.command = list(command)
        self.argv = list(command)
        self.environment = {os.fsencode(name): os.fsencode(value) for name, value in environment.items()}
        self.stdin: IO[str] = io.TextIOWrapper(io.BytesIO(), "utf-8")
        self.stdout = io.TextIOWrapper(_Output(stdout), "utf-8", write_through=True)  # type: ignore[type-var]
        self.stderr = io.TextIOWrapper(_Output(stderr), "utf-8", write_through=True)  # type: ignore[type-var]
        self.prints_to_stderr = False  # inside `redirect_stdout(sys.stderr)`
        self.code: int | None = None
        self.sees_skips = True  # False: its monotonic clock omits the skipped time
        self.stopped: list[Thread] | None = None  # after SIGSTOP: the threads that are due
        self.on_exit: list[Callable[[], object]] = []
        self.alarm: object = None
        self.log_handlers: list[Any] = []
        self.signals: dict[int, Any] = {}
        self.threads: dict[Thread, None] = {}  # the first is the main thread
        self.resources: dict[Resource, None] = {}
        self.loops: list[Any] = []  # the event loops that are open
        self.children: dict[int, Process] = {}  # those of `posix_spawn` that it has not reaped
        self.locked_loops: list[FrameType] = []  # where running event loops now wait for a thread's lock
        self.started: Counter[str] = Counter()  # its children so far, by their command lines
        self.connections: Counter[int] = Counter()  # those that it has begun with TCP so far, by the server's port
        self.traffic: Counter[str] = Counter()  # see `Activity.traffic`

    def monotonic(self) -> float:
        """Return the time of this process's monotonic clock."""
        seconds = kernel.now - self.computer.booted - self.computer.slept
        return seconds if self.sees_skips else seconds - self.computer.skipped

    def start(self, main: Callable[[], object], delay: float = 0.0) -> None:
        """Run a function as the main thread. Its result is the exit code."""
        Thread(self, lambda: self.end(_exit_code(main)), delay)

    def clear(self) -> None:
        """Stop all threads permanently, and close what the operating system would close."""
        for thread in self.threads:
            thread.is_alive = False
            kernel.killed.append(thread)
        for resource in list(self.resources):
            resource.release()
        self.threads.clear()
        self.resources.clear()
        self.signals.clear()
        self.log_handlers.clear()
        self.alarm = None

    def end(self, code: int) -> None:
        """End the process immediately. The caller must be another process, or the main thread as it returns."""
        if self.code is not None:
            return
        self.code = code
        kernel.trace(f"exit {self.pid} {code}")
        if kernel.thread is not None:
            self.threads.pop(kernel.thread, None)  # it returns, so it can be freed
        self.clear()
        kernel.processes.pop(self.pid, None)
        for call in self.on_exit:
            call()

    def handler_of(self, number: int) -> Any:
        return self.signals.get(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)

    def kill(self, number: int) -> None:
        """Send the process a signal."""
        handler = self.handler_of(number)
        if number == signal.SIGSTOP:
            self.stopped = self.stopped or []
        elif number == signal.SIGCONT:
            for thread in self.stopped or ():
                kernel.at(0.0, thread.resume, thread.turn)
            self.stopped = None
        elif number == signal.SIGKILL or handler is signal.SIG_DFL:
            kernel.soon(0.0, self.end, -number)
        elif handler is not signal.SIG_IGN and self.threads:
            main = next(iter(self.threads))
            main.interrupts.append((handler, number))
            main.wake()


class Thread:
    """A thread of a process, which starts after `delay` seconds."""

    def __init__(self, process: Process, function: Callable[[], object], delay: float = 0.0) -> None:
        self.process = process
        self.is_alive = True
        self.turn = 0  # counts its runs, so that an event from an earlier wait does not wake it
        self.interrupts: list[tuple[Callable[[int, None], object], int]] = []
        self.joiners: list[Thread] = []
        self.locals: dict[int, dict[str, Any]] = {}
        self._greenlet = greenlet(lambda: self._run(function), kernel.scheduler)
        process.threads[self] = None
        kernel.soon(delay, self.resume, 0)

    def wake(self) -> None:
        if self.turn:  # otherwise it is still starting
            kernel.at(0.0, self.resume, self.turn)

    def resume(self, turn: int) -> None:
        if turn != self.turn or not self.is_alive:
            return
        for stopped in (self.process.computer.stopped, self.process.stopped):
            if stopped is not None:
                stopped.append(self)
                return
        self.turn += 1
        kernel.switches += 1
        kernel.thread = self
        if kernel.process is not self.process:
            kernel.enter(self.process)
        self._greenlet.switch()
        kernel.thread = None

    def _run(self, function: Callable[[], object]) -> None:
        try:
            function()
        except Exception:
            traceback.print_exc()
        self.is_alive = False
        self.process.threads.pop(self, None)
        wake_all(self.joiners)


class _Output(io.RawIOBase):
    def __init__(self, sink: Sink) -> None:
        self._sink = sink

    def writable(self) -> bool:
        return True

    def write(self, buffer: Any) -> int:
        if data := bytes(buffer):
            kernel.trace("output", _SOURCE_DIRECTORY.sub(b"", data))
            self._sink(data)
        return len(data)


def _write_to(descriptor: int) -> Sink:
    write = os.write
    return lambda data: write(descriptor, data)


def _exit_code(main: Callable[[], object]) -> int:
    """Run a program's main function, and treat its end as the interpreter does."""
    try:
        code = main()
    except SystemExit as error:
        code = error.code
    except KeyboardInterrupt:
        return -signal.SIGINT
    except BaseException:
        traceback.print_exc()
        return 1
    if code is None or isinstance(code, int):
        return code or 0
    print(code, file=sys.stderr)
    return 1


kernel = Kernel()
"""The only kernel: the functions that replace those of the standard library have no other way to find one."""


def current_thread() -> Thread:
    assert kernel.thread is not None, "only a simulated thread can block"
    return kernel.thread


def wait(seconds: float | None) -> None:
    """Let the others run until this thread is woken, or the time has passed. It may return early."""
    thread = current_thread()
    if seconds is not None:
        kernel.at(max(seconds, TICK), thread.resume, thread.turn)
    left = internals.leave_loop()
    kernel.scheduler.switch()
    internals.enter_loop(left)
    while thread.interrupts:
        handler, number = thread.interrupts.pop(0)
        handler(number, None)


def wait_for(condition: Callable[[], object], waiters: list[Thread], seconds: float | None = None) -> bool:
    """Wait in a list of waiters until a condition holds. Return False after the timeout."""
    if condition():
        return True
    thread = current_thread()
    clock = thread.process.monotonic
    end = None if seconds is None else clock() + (seconds and max(seconds, TICK))
    while end is None or clock() < end:
        waiters.append(thread)
        try:
            wait(None if end is None else end - clock())
        finally:
            if thread in waiters:
                waiters.remove(thread)
        if condition():
            return True
    return False


def wake_all(waiters: list[Thread]) -> None:
    for thread in waiters:
        thread.wake()
    waiters.clear()


def sleep(seconds: float) -> None:
    if seconds < BRIEF:
        kernel.keep_busy(seconds)
    wait_for(lambda: False, [], max(seconds, TICK))


def replace(owner: object, **attributes: Any) -> None:
    """Replace attributes of a module or class."""
    for name, value in attributes.items():
        setattr(owner, name, value)


def os_error(number: int, *path: str) -> OSError:
    """Return the error of a system call, such as FileNotFoundError for ENOENT."""
    return OSError(number, os.strerror(number), *path)
