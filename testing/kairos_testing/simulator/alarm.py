"""Runs the timer of one component of a simulated node in virtual time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

NEVER = float("inf")


class Timed(Protocol):
    """A component of the node's state machine that has a timer."""

    def next_timer(self) -> float: ...

    def handle_timer(self) -> None: ...


class Runner(Protocol):
    """The simulated node that runs the timer."""

    @property
    def now(self) -> float: ...

    def at(self, when: float, act: Callable[[], None]) -> None: ...

    def flush(self) -> object: ...


class Alarm:
    """Calls a component's `handle_timer` when it is due, until the node's process exits."""

    def __init__(self, node: Runner, part: Timed) -> None:
        self._node = node
        self._part = part
        self._due = NEVER

    def set(self) -> None:
        """Reschedule the alarm if the component's timer is now due earlier than before."""
        due = self._part.next_timer()
        if due < self._due:
            self._due = due
            self._node.at(due, self._ring)

    def _ring(self) -> None:
        now = self._node.now
        if now < self._due:
            return
        self._due = NEVER
        if now < self._part.next_timer():  # most timeouts are cancelled by a reply before they fire
            self.set()
        else:
            self._part.handle_timer()
            self._node.flush()
