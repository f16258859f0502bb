"""Runs the timer of one part of a node on virtual time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

NEVER = float("inf")


class Timed(Protocol):
    """A part of the pure node that has a timer."""

    def next_timer(self) -> float: ...

    def handle_timer(self) -> None: ...


class Runner(Protocol):
    """The simulated node that runs the timer."""

    @property
    def now(self) -> float: ...

    def at(self, when: float, act: Callable[[], None]) -> None: ...

    def flush(self) -> object: ...


class Alarm:
    """Calls a part's `handle_timer` when it is due, during one life of its machine."""

    def __init__(self, node: Runner, part: Timed) -> None:
        self._node, self._part, self._due = node, part, NEVER

    def set(self) -> None:
        """Follow the part's timer, which an input may have moved."""
        due = self._part.next_timer()
        if due < self._due:
            self._due = due
            self._node.at(due, self._ring)

    def _ring(self) -> None:
        now = self._node.now
        if now < self._due:
            return
        self._due = NEVER
        if now < self._part.next_timer():  # most timeouts were answered meanwhile
            self.set()
        else:
            self._part.handle_timer()
            self._node.flush()
