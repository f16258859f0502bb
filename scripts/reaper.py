"""Run a program, and see to it that it leaves nothing behind: no process and, as root, no network namespace.

    python scripts/reaper.py pytest tests

What was left is ended and told, with the test that started it, and the exit code is then 1 even if all tests passed.
Linux hands a process whose parent has ended to the nearest ancestor that asked for such orphans (prctl(2),
PR_SET_CHILD_SUBREAPER). That is this program, so no process gets away, whatever it does to become a daemon.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36  # linux/prctl.h
CLONE_NEWNS = 0x0002_0000  # linux/sched.h

GRACE = 5.0
"""Seconds in which a process may still end after the program: the last one of a lab deletes its directory."""

NAMESPACES = Path("/run/netns")
"""Where `ip netns` keeps the names of network namespaces."""


def main(command: list[str]) -> int:
    """Run the command; return its exit code, or 1 where that is 0 and something was left behind."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    is_apart = os.geteuid() == 0 and libc.unshare(CLONE_NEWNS) == 0
    if is_apart:
        _hide_namespaces()
    code = _run(command)
    left = list(_processes_left())
    if is_apart:
        left += [f"network namespace {path.name}" for path in sorted(NAMESPACES.iterdir())]
    for one in left:
        print(f"left behind: {one}", file=sys.stderr)
    return code or int(bool(left))


def _hide_namespaces() -> None:
    """Give the program a /run/netns of its own, so that what is there in the end is from nobody else."""
    NAMESPACES.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "--make-rslave", "/"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "netns", str(NAMESPACES)], check=True)


def _run(command: list[str]) -> int:
    """Run the command until it ends, and bury every orphan meanwhile: tests look whether a process is gone."""
    program = subprocess.Popen(command)
    # A terminal sends Ctrl-C to the program too. An ignored signal would be ignored by the program as well.
    signal.signal(signal.SIGINT, lambda *_: _interrupt_workers(program.pid))
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: program.send_signal(number))
    while True:
        pid, status = os.waitpid(-1, 0)
        if pid == program.pid:
            program.returncode = os.waitstatus_to_exitcode(status)
            return program.returncode if program.returncode >= 0 else 128 - program.returncode


def _interrupt_workers(program: int) -> None:
    """Pass Ctrl-C on to the program's children that have a session of their own, which no terminal reaches."""
    for pid in _descendants():
        with suppress(ProcessLookupError):
            if _parent(Path(f"/proc/{pid}")) == program and os.getsid(pid) == pid:
                os.killpg(pid, signal.SIGINT)


def _processes_left() -> Iterator[str]:
    """Yield a line for each process that does not end by itself in time, and kill it."""
    end = time.monotonic() + GRACE
    while _has_children() and time.monotonic() < end:
        time.sleep(0.05)
    while _has_children():
        for pid in _descendants():
            if words := _read(pid, "cmdline"):  # a zombie has none
                yield f"process {pid}, {' '.join(words)[:200]}, of {_test_of(pid)}"
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)


def _has_children() -> bool:
    """Bury what has ended, and say whether anything lives."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def _descendants() -> list[int]:
    parents = {int(path.name): _parent(path) for path in Path("/proc").iterdir() if path.name.isdigit()}
    found = [os.getpid()]
    for parent in found:  # it grows while it is walked through
        found += [pid for pid, its_parent in parents.items() if its_parent == parent]
    return found[1:]


def _parent(process: Path) -> int:
    try:
        # The name before it is in parentheses, and may hold some itself.
        return int((process / "stat").read_text().rpartition(")")[2].split()[1])
    except (FileNotFoundError, ProcessLookupError):
        return 0


def _test_of(pid: int) -> str:
    """Return the test that started a process: pytest names it in an environment variable, which children inherit."""
    named = [word for word in _read(pid, "environ") if word.startswith("PYTEST_CURRENT_TEST=")]
    return named[0].partition("=")[2] if named else "no test that is known"


def _read(pid: int, name: str) -> list[str]:
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes().decode(errors="replace").strip("\0").split("\0")
    except OSError:
        return []


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
