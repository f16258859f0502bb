"""Asks the user before a command acts, shows its progress, and provides the options that control both."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from math import inf
from typing import Any, TypeVar

import click

from kairos_app.cli.output import printable
from kairos_core.errors import ControlError

__all__ = ["Progress", "WholeSeconds", "ask", "confirm", "duration_option", "wait_option", "yes_option"]

QUIET_TIME = 1.0
"""Seconds before the first progress message, so that a fast command prints only its result."""

REMINDER = 15.0
"""Seconds after which a command that still waits repeats its last message."""

POLL_INTERVAL = 0.2
"""Seconds between two checks of the condition that a command waits for."""

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_PART = r"([0-9]{1,9}(?:\.[0-9]{1,9})?)([smhd])"

_F = TypeVar("_F", bound=Callable[..., Any])


def yes_option(help: str = "Do not ask for confirmation.") -> Callable[[_F], _F]:
    """Return the option `--yes`, or `-y`. The command passes its parameter `yes` to `confirm`."""
    return click.option("--yes", "-y", is_flag=True, help=help)


def confirm(question: str, *, yes: bool, advice: str = "To skip the confirmation, use --yes.") -> None:
    """Return only if the user agrees to a change, in advance with `--yes` or by answering the question.

    Raises ControlError, which ends with `advice`, if the answer is no.
    """
    if not yes and not ask(question):
        raise ControlError(f"nothing was changed. {advice}")


def ask(question: str, *, default: bool | None = False) -> bool:
    """Ask a question on standard error, and return whether the answer is yes. With `default=None`, Enter repeats it."""
    with redirect_stdout(sys.stderr):  # `input` writes the end of the prompt to standard output, which may be JSON
        return click.confirm(printable(question), default=default, err=True)


def parse_duration(text: str) -> float:
    """Return the seconds in a duration such as `90s`, `5m`, `1h30m`, `30d` or `30`. Raises ValueError."""
    with suppress(ValueError):
        if (seconds := float(text)) >= 0:  # including `inf`
            return seconds
    if not re.fullmatch(f"(?:{_PART}){{1,4}}", text):
        raise ValueError(f"{text!r} is not a valid duration (examples: 30s, 5m, 1h30m, 7d)")
    return sum(float(number) * _SECONDS[unit] for number, unit in re.findall(_PART, text))


def duration_option(*names: str, **attributes: Any) -> Callable[[_F], _F]:
    """Return a click option that accepts a duration, such as `90s` or `5m`. The command receives seconds."""
    return click.option(*names, type=_seconds, metavar="DURATION", show_default=True, **attributes)


def _seconds(value: object) -> float:
    try:
        return parse_duration(str(value))
    except ValueError as error:  # click 8.1 would print only the value
        raise click.BadParameter(str(error)) from None


class WholeSeconds(click.IntRange):
    """A click type for a duration, such as `90` or `5m`, that must be a whole number of seconds within a range."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not str(value).lstrip("+-").isdecimal():
            if not (seconds := float(_seconds(value))).is_integer():
                self.fail(f"{value!r} is not a whole number of seconds", param, ctx)
            value = int(seconds)
        return super().convert(value, param, ctx)


def wait_option(default: str | float, help: str = "How long to wait.") -> Callable[[_F], _F]:
    """Return the option `--wait DURATION`. The command receives seconds in its parameter `wait`."""
    return duration_option("--wait", default=default if isinstance(default, str) else f"{default:g}s", help=help)


class Progress:
    """Tracks the time limit of a wait, and prints progress messages on standard error."""

    def __init__(self, seconds: float | None = None) -> None:
        """Start a wait of at most `seconds`. With None, the wait has no limit."""
        self._started = time.monotonic()
        self._limit = inf if seconds is None else seconds
        self._printed = ""
        self._printed_at = self._started

    @property
    def is_over(self) -> bool:
        """True if the time limit has passed."""
        return time.monotonic() - self._started >= self._limit

    def report(self, message: str) -> None:
        """Print a progress message, unless it repeats the last message or the wait is shorter than QUIET_TIME."""
        if message != self._printed and time.monotonic() - self._started >= QUIET_TIME:
            self._printed = message
            self._printed_at = time.monotonic()
            click.echo(printable(message), err=True)

    def pause(self) -> None:
        """Sleep until the next check is due. During a long wait, repeat the last message with the time so far."""
        if self._printed and (now := time.monotonic()) - self._printed_at >= REMINDER:
            self._printed_at = now
            click.echo(f"{printable(self._printed)} ({now - self._started:.0f} s)", err=True)
        time.sleep(POLL_INTERVAL)
