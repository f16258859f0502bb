"""Repeats a command's reads while the agent or a master is slow or restarts."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from kairos_app.api.client_errors import InterruptionError

RETRY_TIME = 120.0
"""Seconds for which one read is repeated. A higher value delays the error if the agent or the master stays away."""

RETRY_PAUSE = 2.0
"""Seconds between two attempts."""

REMINDER = 15.0
"""Seconds after which a command says again that it is still trying."""


@dataclass(slots=True)
class _Command:
    has_had_answer: bool = False


_COMMAND: ContextVar[_Command | None] = ContextVar("command", default=None)


def retry_read[T](request: Callable[..., T], *arguments: object) -> T:
    """Call `request(*arguments)`, and repeat it for up to RETRY_TIME while it raises InterruptionError.

    `ApiClient` does this for each GET. Use it for a POST that only reads, or that asks again for the same operation.
    Nothing is repeated until an agent has answered the command once, so a hung agent is reported at once.
    """
    next_report = time.monotonic()
    deadline = next_report + RETRY_TIME
    while True:
        try:
            return request(*arguments)
        except InterruptionError:
            command = _COMMAND.get()
            if command is None or not command.has_had_answer or time.monotonic() >= deadline:
                raise
        now = time.monotonic()
        if now >= next_report:
            next_report = now + REMINDER
            sys.stderr.write(f"The agent or a master does not answer. Trying again for up to {deadline - now:.0f} s.\n")
        time.sleep(RETRY_PAUSE)


def record_answer() -> None:
    """Record that an agent has answered the current command, whose reads are repeated from now on."""
    if command := _COMMAND.get():
        command.has_had_answer = True


def with_retries() -> AbstractContextManager[None]:
    """Mark the block as one command. Outside of a command, each request has one attempt."""
    return _running(_Command())


def without_retries() -> AbstractContextManager[None]:
    """Give each request in the block one attempt, because the caller expects failures, or can do without the answer."""
    return _running(None)


@contextmanager
def _running(command: _Command | None) -> Iterator[None]:
    token = _COMMAND.set(command)
    try:
        yield
    finally:
        _COMMAND.reset(token)
