"""Matches DNS names against EdgeVPN's DNS records, whose keys are regular expressions. Matching has a time limit.

Any member can write `(a+)+b`, which takes years to match one name. `re` handles signals while it matches, so a CPU
timer interrupts the search. That works only in the main thread, where the agent's event loop runs.
"""

from __future__ import annotations

import re
import signal
import time
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

PATTERNS = "dns/"
"""The prefix under which `POST /api/dns` stores a record in the bucket `values`: `dns/web.*` is `{"A": "10.1.0.9"}`."""

MAX_PATTERNS = 256
"""Maximum number of patterns in use. Each adds about 1 us to a query."""

MAX_DATA = 1024
"""Maximum characters of a record's data. A higher value lets a small query trigger a larger answer."""

SEARCH_TIME = 0.02
"""CPU seconds allowed to match one name against all patterns. A query can block the agent for this long."""


class Patterns:
    """The valid DNS records whose keys are regular expressions."""

    def __init__(self) -> None:
        self._records: dict[str, Mapping[object, object]] = {}
        self._compiled: dict[str, re.Pattern[bytes] | str] = {}  # a string is the reason why it is ignored
        self._count = 0

    @property
    def faults(self) -> list[str]:
        """Return a warning for each DNS record whose regular expression is ignored."""
        found = [f"the pattern {text!a} {why}" for text, why in self._compiled.items() if isinstance(why, str)]
        too_many = f"only the first {MAX_PATTERNS} of {self._count} patterns are used"
        return [too_many, *found] if self._count > MAX_PATTERNS else found

    def update(self, stored: Mapping[str, object]) -> None:
        """Load the DNS records from the ledger. Only new regular expressions are compiled."""
        records = {text: value for text, value in stored.items() if isinstance(value, Mapping)}
        self._records = {text: records[text] for text in sorted(records)[:MAX_PATTERNS]}
        self._count = len(records)
        self._compiled = {text: self._compiled.get(text) or _compile(text) for text in self._records}

    def find(self, name: str) -> dict[str, str]:
        """Return the data of each regex DNS record that matches the whole name (final dot optional), by record type.

        Raises TimeoutError after SEARCH_TIME; the slowest pattern is then disabled.
        """
        found: dict[str, str] = {}
        spent = dict.fromkeys(self._compiled, 0.0)
        if not spent:
            return found
        try:
            with _time_limit(SEARCH_TIME):
                for text in spent:
                    began = time.thread_time()
                    try:
                        found = self._match(text, name.encode()) | found
                    finally:
                        spent[text] = time.thread_time() - began
        except TimeoutError:
            self._compiled[max(spent, key=spent.__getitem__)] = "takes too long to match and is ignored"
            raise
        return found

    def _match(self, text: str, name: bytes) -> dict[str, str]:
        pattern = self._compiled[text]
        if isinstance(pattern, str) or not (pattern.fullmatch(name) or pattern.fullmatch(name + b".")):
            return {}
        record = self._records[text].items()
        return {str(kind).upper(): data for kind, data in record if isinstance(data, str) and len(data) <= MAX_DATA}


def _compile(text: str) -> re.Pattern[bytes] | str:
    try:
        with warnings.catch_warnings(action="error"):  # Python misreads Go's [[:alpha:]] with only a warning
            return re.compile(text.encode(), re.IGNORECASE)  # as bytes: a wide range of Unicode compiles slowly
    except re.error, Warning, ValueError, OverflowError:
        return "is not a valid Python regular expression"


@contextmanager
def _time_limit(seconds: float) -> Iterator[None]:
    """Raise TimeoutError inside the context once this thread has used `seconds` of CPU time."""
    deadline = time.thread_time() + seconds

    def check(*_: object) -> None:
        if time.thread_time() >= deadline:  # the timer counts other threads too
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            raise TimeoutError

    signal.signal(signal.SIGVTALRM, check)
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds, seconds / 4)
    try:
        yield
    finally:
        deadline = float("inf")  # keep the handler: without one, a late signal kills the process
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
