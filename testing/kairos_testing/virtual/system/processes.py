"""Replaces child processes and signals. No real process is ever started or signalled."""

from __future__ import annotations

import asyncio
import errno
import io
import os
import platform
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

from kairos_testing.virtual.system import descriptors, files, internals
from kairos_testing.virtual.system.kernel import (
    Computer,
    Process,
    Sink,
    Thread,
    kernel,
    os_error,
    replace,
    wait,
    wait_for,
    wake_all,
)

_TICKS = 100  # in a second, as /proc counts them
_CPUS = 4
_LIMITS = {"SC_CLK_TCK": _TICKS, "SC_NPROCESSORS_ONLN": _CPUS, "SC_PAGE_SIZE": 4096, "SC_PHYS_PAGES": 2_000_000}
_ESCAPES = frozenset(("socket.__new__", "subprocess.Popen", "os.exec", "os.posix_spawn", "os.system", "os.kill"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """An executable. `main` reads `sys.argv`, and returns the exit code."""

    main: Callable[[], object]
    start_time: tuple[float, float] = (0.0005, 0.002)  # the range of seconds before its first line runs
    busy_for: float = 0.0  # seconds after its start in which no time is skipped
    sees_skips: bool = True


finders: list[Callable[[Computer, Sequence[str]], Program | None]] = []
"""Functions that return the program for a command line on a computer. The first result counts."""


def spawn(
    computer: Computer, command: Sequence[Any], environment: Mapping[str, str], stdout: Sink, stderr: Sink
) -> Process:
    """Start a program. Raises FileNotFoundError."""
    words = [os.fsdecode(each) for each in command]
    program = _find(computer, words)
    process = Process(computer, next(kernel.numbers), words, environment, stdout, stderr)
    process.parent = kernel.process.pid
    kernel.process.started[" ".join(words)] += 1
    kernel.processes[process.pid] = process
    directory = f"{computer.root}/proc/{process.pid}"
    started = int((kernel.now - computer.booted) * _TICKS)
    files.real.mkdir(directory)
    _describe(process, "stat", f"{process.pid} (simulated) S {process.parent} {'0 ' * 17}{started}\n")
    process.on_exit.append(lambda: files.remove_tree(directory))
    _begin(process, program)
    return process


def execute(command: Sequence[str]) -> NoReturn:
    """Replace the running process's program, as execve(2) does. Raises FileNotFoundError."""
    process = kernel.process
    program = _find(process.computer, command)
    process.clear()
    process.command[:] = command
    process.argv[:] = command
    _begin(process, program)
    while True:
        wait(None)


def _find(computer: Computer, command: Sequence[str]) -> Program:
    for find in finders:
        if program := find(computer, command):
            return program
    raise os_error(errno.ENOENT, command[0])


def _begin(process: Process, program: Program) -> None:
    kernel.trace(f"start {process.pid} {os.path.basename(process.command[0])}")
    kernel.keep_busy(program.busy_for)
    _describe(process, "cmdline", "\0".join(process.command))
    process.sees_skips = program.sees_skips
    process.start(program.main, kernel.delays.uniform(*program.start_time))


def _describe(process: Process, name: str, text: str) -> None:
    with files.real_open(f"{process.computer.root}/proc/{process.pid}/{name}", "w") as file:
        file.write(text)


def _spawn_child(command: Sequence[Any], environment: Mapping[str, str] | None, stdout: Sink, stderr: Sink) -> Process:
    return spawn(kernel.process.computer, command, os.environ if environment is None else environment, stdout, stderr)


class _Redirection:
    """A child's own copy of the real file that gets its output."""

    def __init__(self, target: Any) -> None:
        self._file = None
        if target not in (None, subprocess.DEVNULL):
            descriptor = os.dup(target if isinstance(target, int) else target.fileno())
            self._file = files.real_open(descriptor, "wb", buffering=0)

    def __call__(self, data: bytes) -> None:
        if self._file is not None:
            self._file.write(data)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


class _Input:
    """The pipe to a child's standard input."""

    def __init__(self, process: Process) -> None:
        self._pipe = descriptors.ReadEnd()
        process.stdin = io.TextIOWrapper(io.BufferedReader(descriptors.PipeFile(self._pipe)), "utf-8")
        process.on_exit.append(self._pipe.release)
        self.write = self._pipe.feed
        self.close = self._pipe.end

    async def drain(self) -> None:
        pass


class _Child(internals.BaseChild):
    """The result of `asyncio.create_subprocess_exec`."""

    def __init__(self, command: Sequence[Any], options: Mapping[str, Any]) -> None:
        self._loop = asyncio.get_running_loop()
        self._ended = asyncio.Event()
        self._files: list[_Redirection] = []
        self.returncode: int | None = None
        self.stdout, output = self._connect(options.get("stdout"))
        is_merged = options.get("stderr") == subprocess.STDOUT
        self.stderr, errors = (None, output) if is_merged else self._connect(options.get("stderr"))
        self._process = _spawn_child(command, options.get("env"), output, errors)
        self._process.on_exit += [*(each.close for each in self._files), lambda: self._later(self._end)]
        self.stdin = _Input(self._process) if options.get("stdin") == subprocess.PIPE else None
        self.pid = self._process.pid

    async def wait(self) -> int | None:
        await self._ended.wait()
        return self.returncode

    async def communicate(self, data: bytes | None = None) -> list[bytes | None]:
        if self.stdin is not None:
            self.stdin.write(data or b"")
            self.stdin.close()
        await self.wait()
        return [await each.read() if each else None for each in (self.stdout, self.stderr)]

    def kill(self) -> None:
        self._process.kill(signal.SIGKILL)

    def terminate(self) -> None:
        self._process.kill(signal.SIGTERM)

    def _connect(self, target: Any) -> tuple[asyncio.StreamReader | None, Sink]:
        if target != subprocess.PIPE:
            self._files.append(_Redirection(target))
            return None, self._files[-1]
        reader = asyncio.StreamReader()
        return reader, lambda data: self._later(reader.feed_data, data)

    def _later(self, call: Callable[..., None], *arguments: Any) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(call, *arguments)

    def _end(self) -> None:
        self.returncode = self._process.code
        self._ended.set()
        for reader in filter(None, (self.stdout, self.stderr)):
            reader.feed_eof()


async def _start_child(*command: Any, **options: Any) -> _Child:
    return _Child(command, options)


def _run(command: Sequence[Any], **options: Any) -> subprocess.CompletedProcess[Any]:
    """`subprocess.run`. It always captures the output."""
    output = bytearray()
    errors = output if options.get("stderr") == subprocess.STDOUT else bytearray()
    waiters: list[Thread] = []
    process = _spawn_child(command, options.get("env"), output.extend, errors.extend)
    process.on_exit.append(lambda: wake_all(waiters))
    given = options.get("input") or b""
    process.stdin = io.TextIOWrapper(io.BytesIO(given.encode() if isinstance(given, str) else given), "utf-8")
    if not wait_for(lambda: process.code is not None, waiters, options.get("timeout")):
        process.kill(signal.SIGKILL)
        raise subprocess.TimeoutExpired(command, options["timeout"])
    texts: list[Any] = [each.decode() if options.get("text") else bytes(each) for each in (output, errors)]
    done = subprocess.CompletedProcess(command, process.code or 0, *texts)
    if options.get("check"):
        done.check_returncode()
    return done


class _Detached:
    """The `subprocess.Popen` of a program that outlives its parent, such as a bridge. All others are refused."""

    def __init__(self, command: Sequence[Any], **options: Any) -> None:
        if not options.get("start_new_session") or subprocess.PIPE in map(options.get, ("stdin", "stdout", "stderr")):
            raise FileNotFoundError(errno.ENOENT, "subprocess.Popen is not simulated")
        output = _Redirection(options.get("stdout"))
        self._process = _spawn_child(command, options.get("env"), output, output)
        self._waiters: list[Thread] = []
        self._process.on_exit += [output.close, lambda: wake_all(self._waiters)]
        self.pid = self._process.pid

    def poll(self) -> int | None:
        return self._process.code

    def wait(self) -> int | None:
        wait_for(lambda: self._process.code is not None, self._waiters, None)
        return self._process.code

    def kill(self) -> None:
        self._process.kill(signal.SIGKILL)


def _posix_spawn(path: str, command: Sequence[str], environment: Mapping[str, str], **options: Any) -> int:
    copies = {each[2]: each[1] for each in options.get("file_actions", ()) if each[0] == os.POSIX_SPAWN_DUP2}
    output = _Redirection(copies.get(1))
    process = _spawn_child(command, environment, output, output)
    process.on_exit.append(output.close)
    kernel.process.children[process.pid] = process
    return process.pid


def _waitpid(pid: int, flags: int) -> tuple[int, int]:
    """Reap a child of `posix_spawn`. It never blocks, as with WNOHANG."""
    child = kernel.process.children.get(pid)
    if child is None:
        raise os_error(errno.ECHILD)
    if child.code is None:
        return 0, 0
    del kernel.process.children[pid]
    return pid, -child.code if child.code < 0 else child.code << 8


def _process(pid: int) -> Process:
    """Return a process of the same computer. The test, which has no computer of its own, sees all."""
    process = kernel.processes.get(pid)
    own = kernel.process.computer
    if process is None or (own.root and own is not process.computer):
        raise os_error(errno.ESRCH)
    return process


def _kill(pid: int, number: int) -> None:
    process = _process(pid)
    if number:
        process.kill(number)


def _handler(number: int) -> Any:
    return kernel.process.handler_of(number)


def _set_handler(number: int, handler: Any) -> Any:
    before = _handler(number)
    kernel.process.signals[number] = handler
    return before


def _raise_signal(number: int) -> None:
    """Run this process' handler at once, as the real call does in the main thread."""
    if callable(handler := _handler(number)):
        handler(number, None)
    else:
        kernel.process.kill(number)


def _set_alarm(seconds: int) -> int:
    process = kernel.process
    alarm = object()
    process.alarm = alarm

    def ring() -> None:
        if process.alarm is alarm:
            process.kill(signal.SIGALRM)

    if seconds:
        kernel.at(seconds, ring)
    return 0


class _PidDescriptor(descriptors.Descriptor):
    def __init__(self, pid: int) -> None:
        self._watched = _process(pid)
        super().__init__()
        self._watched.on_exit.append(self.changed)

    def events(self) -> int:
        return 0 if self._watched.code is None else descriptors.READ

    def release(self) -> None:
        super().release()
        if self._watched.code is None:
            self._watched.on_exit.remove(self.changed)


def _fork() -> NoReturn:
    raise os_error(errno.ENOSYS)


def _uname() -> os.uname_result:
    """Describe the same system on every host. Agents publish its release and its architecture."""
    computer = kernel.process.computer
    return os.uname_result(("Linux", computer.name, "6.12.0", "#1 SMP", computer.cpu))


def _no_terminal(descriptor: int = 1) -> NoReturn:
    raise os_error(errno.ENOTTY)


def _forbid_escapes(event: str, arguments: object) -> None:
    """Fail if simulated code reaches for a real socket or process in a way that has no replacement."""
    if event in _ESCAPES and kernel.thread is not None:
        raise FileNotFoundError(errno.ENOENT, f"{event} is not simulated")


def install() -> None:
    replace(asyncio, create_subprocess_exec=_start_child)
    replace(subprocess, run=_run, Popen=_Detached)
    replace(signal, signal=_set_handler, getsignal=_handler, alarm=_set_alarm, raise_signal=_raise_signal)
    replace(
        os,
        posix_spawn=_posix_spawn,
        execv=lambda path, command: execute(command),
        fork=_fork,
        kill=_kill,
        killpg=_kill,
        pidfd_open=lambda pid: _PidDescriptor(pid).number,
        waitpid=_waitpid,
        getpid=lambda: kernel.process.pid,
        getppid=lambda: kernel.process.parent,
        getuid=lambda: 0,
        geteuid=lambda: 0,
        getgid=lambda: 0,
        getegid=lambda: 0,
        getgroups=list,
        uname=_uname,
        sysconf=lambda name: _LIMITS.get(name) or files.real.sysconf(name),
        get_terminal_size=_no_terminal,
        isatty=lambda descriptor: False,
        sched_getaffinity=lambda pid: set(range(_CPUS)),
        nice=lambda step: 0,
        setpriority=lambda *_: None,
        getloadavg=lambda: (0.1, 0.1, 0.1),
        cpu_count=lambda: _CPUS,
    )
    replace(platform, uname=lambda: platform.uname_result(*_uname()))  # the real one keeps its first result
    sys.addaudithook(_forbid_escapes)
