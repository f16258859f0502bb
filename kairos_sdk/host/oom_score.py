"""Tells the kernel which of our processes to kill first when memory runs out.

A process inherits its OOM score from its parent. Anybody may raise a score, but lowering it needs CAP_SYS_RESOURCE,
which most containers lack. Where a score cannot be read or changed, nothing here has an effect.

Source: proc_pid_oom_score_adj(5); the scores of pods are in pkg/kubelet/qos/policy.go of kubernetes/kubernetes.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

DEFAULT = 0

FIRST_VICTIM = 1000
"""The highest score. Pods without a memory request have it too; among those, the kernel kills the largest process."""

LAST_VICTIM = -999
"""The kubelet's own score, below that of all pods. With -1000, not even a leak of our own could be killed."""


def protect_from_oom(pid: int | None = None) -> None:
    """Make a process, by default this one, the kernel's last victim. A score that somebody has chosen stays."""
    if _read(pid) == DEFAULT:
        _write(pid, LAST_VICTIM)


def make_first_victim(pid: int) -> None:
    """Make a process, and those that it starts from now on, the kernel's first victim."""
    _write(pid, FIRST_VICTIM)


class _Suspension:
    """This process's protection is suspended while any thread or task starts a program."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._score = DEFAULT

    def begin(self) -> None:
        with self._lock:
            self._users += 1
            if self._users == 1:
                self._score = _read(None)
                if self._score < DEFAULT:
                    _write(None, DEFAULT)

    def end(self) -> None:
        with self._lock:
            self._users -= 1
            if self._users == 0 and self._score < DEFAULT:
                _write(None, self._score)


_suspension = _Suspension()  # one for the process, like the score


@contextmanager
def default_oom_score() -> Iterator[None]:
    """Programs that start in this block do not inherit the agent's protection. `child_process` uses it already.

    The agent itself has the default score meanwhile, so keep the block short. Changing the child's score after its
    start would miss the processes that the child has started by then.
    """
    _suspension.begin()
    try:
        yield
    finally:
        _suspension.end()


def _read(pid: int | None) -> int:
    try:
        return int(_file(pid).read_text())
    except OSError, ValueError:
        return DEFAULT


def _write(pid: int | None, score: int) -> None:
    with suppress(OSError), _file(pid).open("r+") as file:
        file.write(str(score))


def _file(pid: int | None) -> Path:
    return Path(f"/proc/{pid or 'self'}/oom_score_adj")
