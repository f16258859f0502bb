"""Finds the error in a service's log. Pure: text in, one sentence without secrets out."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from kairos_core.model import EngineState, EngineStatus

START_MARK = "--- Kairos starts "
"""The line that a supervisor without an init system writes into the log before it starts a program."""

MAX_SHOWN_MESSAGE = 500
"""Characters of a message that are shown: a status is one line, and travels to every node."""

MIN_SECRET_LENGTH = 6
"""Characters of the shortest secret that is removed by value; shorter ones would remove innocent words."""

_QUOTED = r'"((?:[^"\\]|\\.)*)"'
# The text format of logrus, in which distributions of Kubernetes write their own part of the log.
_LOGRUS = re.compile(rf"level=(fatal|error|warning|info) msg={_QUOTED}(?: .*?\berror={_QUOTED})?")
# A message with fields after it, as klog writes those of Kubernetes: "Failed to watch" err="apiserver not ready".
_FIELDS = re.compile(rf"{_QUOTED}(?: .*?\berr={_QUOTED})?")
_LOGIN = re.compile(r"://[^\s/@:]*:[^\s/@]*@")
_RANKS = {"fatal": 2, "error": 1}
# An IPv4 address, whose change matters, or a number, whose change does not: a port, a duration, a count.
_NUMBER = re.compile(r"(\d+(?:\.\d+){3})|\d+")


@dataclass(frozen=True, slots=True)
class LogError:
    """The last error that a program has logged; `is_hopeless` when waiting will not mend it."""

    message: str
    is_hopeless: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class LogParser:
    """The rules for reading the log of one program: its patterns, and the advice for its messages.

    `program` is its name in messages. Lines before the last one with our own mark, or with a match of `start`, are from
    an earlier process and do not count. Nor do lines before a match of `is_up`, where that is set.

    Lines are read in logrus' format; `lines` has further ones: by their level (`fatal` or `error`), a pattern for the
    whole line whose first group is the message. The first group of `last_words` in a message is why the program
    ends, where it does not say so in a fatal line; `noise` matches harmless lines of level error. `foreign`
    matches messages about workloads and clients, which count at no level and not by hopeless words either. The first
    group of `retries` in a message of any level is an error: the reason why the program waits and tries again.

    `hopeless` maps words in messages of any level, about faults that waiting does not mend, to advice for the operator.
    `join_token` matches join tokens, which are redacted even if they are unknown here.
    """

    program: str
    start: re.Pattern[str]
    join_token: re.Pattern[str]
    hopeless: Mapping[str, str]
    lines: Mapping[str, re.Pattern[str]] = field(default_factory=dict)
    is_up: re.Pattern[str] | None = None
    last_words: re.Pattern[str] | None = None
    noise: re.Pattern[str] | None = None
    foreign: re.Pattern[str] | None = None
    retries: re.Pattern[str] | None = None

    def last_complaint(self, log: str, secrets: Iterable[str] = ()) -> LogError | None:
        """Return the error that the log shows since the last start; None when there is none.

        `secrets` are redacted in the message, and so is all text that looks like a join token or a login.
        """
        lines = log.splitlines()
        starts = [number for number, line in enumerate(lines) if self._begins(line)]
        found: tuple[int, str] | None = None
        for line in lines[starts[-1] if starts else 0 :]:
            level, message = self._parsed(line)
            if self.is_up is not None and self.is_up.search(message):
                found = None
            # A fatal line is the last word; of errors, and of lines that are hopeless at any level, the latest counts.
            rank = _RANKS.get(level, 1 if self._advice(message) else 0)
            if rank and (found is None or rank >= found[0]):
                found = rank, message
        return self._complaint(found[1], secrets) if found else None

    def repeated_end(self, log: str, secrets: Iterable[str] = ()) -> LogError | None:
        """Return why the program ends repeatedly: twice for the same reason, without being up since; else None."""
        reasons: list[str] = []
        is_over = False
        for line in log.splitlines():
            level, message = self._parsed(line)
            if self._begins(line):
                is_over = False
            elif self.is_up is not None and self.is_up.search(message):
                reasons.clear()
            elif level == "fatal" and not is_over:
                reasons.append(message)
                is_over = True
        repeats = len(reasons) > 1 and is_same_message(*reasons[-2:])
        return self._complaint(reasons[-1], secrets) if repeats else None

    def explained(self, status: EngineStatus, log: str, secrets: Iterable[str] = ()) -> EngineStatus:
        """Return a status with the error in the log, if any; one that waiting does not mend makes it a failure."""
        complaint = self.last_complaint(log, secrets)
        if complaint is None:
            return status
        state = EngineState.FAILED if complaint.is_hopeless else status.state
        return replace(status, state=state, message=f"{status.message}; {complaint.message}")

    def blotted(self, text: str, secrets: Iterable[str]) -> str:
        """Redact these secrets in a text, and all text that looks like a join token or a login."""
        for secret in secrets:
            if len(secret) >= MIN_SECRET_LENGTH:
                text = text.replace(secret, "…")
        return _LOGIN.sub("://…@", self.join_token.sub("…", text))

    def _begins(self, line: str) -> bool:
        return START_MARK in line or self.start.search(line) is not None

    def _parsed(self, line: str) -> tuple[str, str]:
        """Return level and message of a line; the level is "" for noise and for unknown formats."""
        level, message = self._split(line)
        if self.foreign is not None and self.foreign.search(message):
            return "", ""
        if self.noise is not None and self.noise.search(message):
            return "", message
        if self.retries is not None and (reason := self.retries.search(message)):
            return "error", reason[1]
        ending = self.last_words.search(message) if self.last_words is not None else None
        return ("fatal", ending[1]) if ending else (level, message)

    def _split(self, line: str) -> tuple[str, str]:
        match = _LOGRUS.search(line)
        if match:
            return match[1], _joined(match[2], match[3])
        for level, pattern in self.lines.items():
            if match := pattern.match(line):
                fields = _FIELDS.match(match[1])
                return level, _joined(fields[1], fields[2]) if fields else match[1]
        return "", line

    def _advice(self, message: str) -> str:
        return next((advice for words, advice in self.hopeless.items() if words in message), "")

    def _complaint(self, message: str, secrets: Iterable[str]) -> LogError:
        message = self.blotted(message, secrets)
        shown = message if len(message) <= MAX_SHOWN_MESSAGE else f"{message[: MAX_SHOWN_MESSAGE - 1]}…"
        advice, says = self._advice(message), f"{self.program} says: {shown}"
        return LogError(f"{advice} ({says})" if advice else says, bool(advice))


def is_same_message(one: str, other: str) -> bool:
    """Say whether two messages differ at most in numbers that always change, such as ports and durations."""
    return _settled(one) == _settled(other)


def _settled(message: str) -> str:
    return _NUMBER.sub(lambda match: match[1] or "0", message)


def _joined(message: str, error: str | None) -> str:
    """Return a message with the error that stands in a field of its own, both without the escapes of a quotation."""
    whole = f"{message}: {error}" if error else message
    return whole.replace('\\"', '"').replace("\\\\", "\\")
