"""Runs a command, and checks that it leaves no process behind. When run as root, also checks network namespaces.

    python scripts/reaper.py pytest tests

Leftovers are removed and reported with the test that started them, and the exit code is then 1 even if all tests
passed. This script is a subreaper (prctl(2), PR_SET_CHILD_SUBREAPER), so it inherits every orphan, including daemons.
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
"""Seconds that a process may outlive the command. A lab's last process needs them to delete its directory."""

NAMESPACES = Path("/run/netns")
"""Where `ip netns` keeps the names of network namespaces."""


def main(command: list[str]) -> int:
    """Run the command and return its exit code. Return 1 if it succeeded but left a process or namespace behind."""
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
    """Give the command a private /run/netns, so that every namespace left there must come from this command."""
    NAMESPACES.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "--make-rslave", "/"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "netns", str(NAMESPACES)], check=True)


def _run(command: list[str]) -> int:
    """Run the command and return its exit code.

    Orphaned processes are reaped meanwhile, because tests check that processes are gone.
    """
    # A shell ignores SIGINT in a background job, and so would every program that a test wants to interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    program = subprocess.Popen(command)
    # A terminal sends Ctrl-C to the command too. SIG_IGN is not used, because the command would inherit it.
    signal.signal(signal.SIGINT, lambda *_: _interrupt_workers(program.pid))
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: program.send_signal(number))
    while True:
        pid, status = os.waitpid(-1, 0)
        if pid == program.pid:
            program.returncode = os.waitstatus_to_exitcode(status)
            return program.returncode if program.returncode >= 0 else 128 - program.returncode


def _interrupt_workers(program: int) -> None:
    """Forward Ctrl-C to child processes that have their own session, because the terminal does not signal them."""
    for pid in _descendants():
        with suppress(ProcessLookupError):
            if _parent(Path(f"/proc/{pid}")) == program and os.getsid(pid) == pid:
                os.killpg(pid, signal.SIGINT)


def _processes_left() -> Iterator[str]:
    """Kill each process that does not exit in time, and yield a line about it."""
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
    """Reap exited children, and return True if any child is still running."""
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def _descendants() -> list[int]:
    parents = {int(path.name): _parent(path) for path in Path("/proc").iterdir() if path.name.isdigit()}
    found = [os.getpid()]
    for parent in found:  # the list grows during the loop
        found += [pid for pid, its_parent in parents.items() if its_parent == parent]
    return found[1:]


def _parent(process: Path) -> int:
    try:
        # The preceding name is in parentheses, and may itself contain some.
        return int((process / "stat").read_text().rpartition(")")[2].split()[1])
    except FileNotFoundError, ProcessLookupError:
        return 0


def _test_of(pid: int) -> str:
    """Return the name of the test that started a process, from the process's PYTEST_CURRENT_TEST variable."""
    named = [word for word in _read(pid, "environ") if word.startswith("PYTEST_CURRENT_TEST=")]
    return named[0].partition("=")[2] if named else "an unknown test"


def _read(pid: int, name: str) -> list[str]:
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes().decode(errors="replace").strip("\0").split("\0")
    except OSError:
        return []


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
