"""Words each problem of a message for a phone: a headline, the effect, the time, what has moved, the fix. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from kairos_core.model import Cause
from kairos_notify.decisions import Update
from kairos_notify.periods import Period
from kairos_notify.problems import CUT_OFF, NOT_READY, OFFLINE, Key, Problem, shortened
from kairos_notify.samples import Sample

DAY = 86400

MAX_HEADLINE = 70
"""Bytes of a headline. A locked phone shows one line of a title."""

MAX_NAMES = 5
"""Workloads or volumes that one line names."""

MAX_LIST = 250
"""Bytes of those names, so that the longest paragraph still fits into a message."""

EFFECTS = {"stopped": "Stopped", "volumes": "Volumes offline", "reduced": "Running with fewer pods", "moved": "Moved"}
"""The label for each kind of effect that a failed machine has, the worst first."""

Effect = tuple[str, str]
"""A key of EFFECTS, and the NAMESPACE/NAME of a workload or a claim."""

_CLAUSES = re.compile(r"(\S+ \S+ .+?)(?:: |; |\. |, so |, (?=because |but ))(.+)")
"""The first clause of at least three words, and the rest. A shorter one, such as "node-3 reports", says nothing."""

_MENTION = re.compile(r"<(?=[!@#])|(?<![a-z0-9])@(?=\w)|@(?=(?:everyone|here|channel|all)\b)", re.IGNORECASE)
"""The character that starts a mention in a chat. `pi@node-3` is none, and must stay as it is in a command."""

_ORDINARY_WORDS = ("a", "an", "because", "but", "it", "its", "no", "none", "the", "this")
"""The words that get a capital at the start of a line. Any other may be a name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Background:
    """The facts beside the problems. `effects` are those of each failed machine, by its peer ID."""

    periods: Mapping[Key, Period] = field(default_factory=dict)
    effects: Mapping[str, Sequence[Effect]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Paragraph:
    """One problem in a message. `text` is the problem on one line, for a webhook."""

    problem: Problem
    state: str
    text: str
    headline: str
    lines: tuple[str, ...]
    effects: tuple[Effect, ...] = ()
    remedy: str = ""


def without_mentions(text: str) -> str:
    """Put a space into each mention. Any webhook may lead to a chat, and a worker chooses its own texts."""
    return _MENTION.sub(r"\g<0> ", text)


def format_duration(seconds: float) -> str:
    """Format a duration, such as "45 min"."""
    for unit, size in (("days", DAY), ("h", 3600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"


def format_clock(unix_time: int, age: int = 0) -> str:
    """Format a time, with its date if its `age` in seconds calls for one. No machine knows the phone's time zone."""
    form = "%H:%M UTC" if age < DAY / 2 else "%Y-%m-%d %H:%M UTC"
    return datetime.fromtimestamp(unix_time, UTC).strftime(form)


def failed_peers(problem: Problem, sample: Sample) -> list[str]:
    """Return the machines whose pods a problem may have stopped."""
    machines = sample.machines.values()
    if problem.code == CUT_OFF:  # this is also how a master sees the loss of its only worker
        return [each.peer for each in machines if not each.is_online]
    if problem.code in (OFFLINE, NOT_READY):
        return [problem.peer]
    if problem.kind.cause is Cause.ANY_PROBLEM:
        return [each.peer for each in machines if each.name == problem.subject]
    return []


def paragraphs_of(update: Update, sample: Sample, background: Background, unix_now: int) -> Iterator[Paragraph]:
    """Yield a paragraph for each problem, the bad news first."""
    for state, told in (("open", update.opened), ("ongoing", update.ongoing)):
        for each in told:
            effects = (it for peer in failed_peers(each.problem, sample) for it in background.effects.get(peer, ()))
            yield replace(_bad_news(each.problem, state, background, unix_now), effects=tuple(effects))
    for each in update.resolved:
        problem = each.problem
        headline, *lines = _good_news(problem, sample)
        text = f"Resolved: {problem.message}" if lines else headline
        began, ended = background.periods.get(problem.key, Period())
        if ended:
            lasted = f"lasted {format_duration(ended - began)}, and " if 0 < began < ended else ""
            age = unix_now - ended
            lines.append(f"The problem {lasted}ended at {format_clock(ended, age)} ({format_duration(age)} ago).")
        if problem.key in update.missed:
            text += " (the first message about this could not be delivered)"
            lines.append("The first message about it could not be delivered.")
        yield Paragraph(problem=problem, state="resolved", text=text, headline=headline, lines=tuple(lines))


def _bad_news(problem: Problem, state: str, background: Background, unix_now: int) -> Paragraph:
    headline, *lines = _split(problem.message)
    if began := background.periods.get(problem.key, Period()).began:
        age = unix_now - began
        lines.append(f"Since {format_clock(began, age)} ({format_duration(age)}).")
    return Paragraph(
        problem=problem,
        state=state,
        text=problem.message,
        headline=f"Still open: {headline}" if state == "ongoing" else headline,
        lines=tuple(lines),
        remedy=problem.remedy,
    )


def _split(message: str) -> list[str]:
    """Return a headline, and a line with whatever it leaves out."""
    found = _CLAUSES.fullmatch(message)
    first, rest = found.groups() if found else (message, "")
    headline = shortened(first, MAX_HEADLINE)
    if headline != first:
        rest = message
    if rest.partition(" ")[0] in _ORDINARY_WORDS:
        rest = rest[0].upper() + rest[1:]
    return [headline, rest] if rest else [headline]


def _good_news(problem: Problem, sample: Sample) -> list[str]:
    """Return a headline, and a line with the problem unless the headline implies it."""
    if problem.machine and problem.peer not in sample.machines:
        has_namesake = any(each.name == problem.machine for each in sample.machines.values())
        return [f"{problem.machine} was {'replaced' if has_namesake else 'removed from the cluster'}"]
    if problem.machine and problem.code == OFFLINE:
        return [f"{problem.machine} answers again"]
    if problem.code == CUT_OFF:
        return [f"{problem.machine} reaches other machines again"]
    name = problem.machine or problem.subject
    has_more = any(name in (each.machine, each.subject) for each in sample.problems.values())
    headline = f"{name} is OK again"
    if not name or has_more or len(headline.encode()) > MAX_HEADLINE:
        headline = "a problem is resolved"
    return [headline, f'No longer true: "{_split(problem.message)[0]}".']


def merged(paragraphs: Iterable[Paragraph]) -> list[Paragraph]:
    """Join the paragraphs that say the same, as those of machines that were lost together do."""
    found: dict[tuple[str, str, str], Paragraph] = {}
    for each in paragraphs:
        key = each.state, each.text, each.remedy
        first = found.get(key, each)
        found[key] = replace(first, effects=first.effects + each.effects)
    return list(found.values())


def texts_of(paragraphs: Sequence[Paragraph]) -> Iterator[str]:
    """Yield the text of each paragraph. The first headline is the title, and neighbours share an equal fix."""
    for at, each in enumerate(paragraphs):
        lines = [each.headline] if at else []
        lines += [*each.lines, *_lines_of(each.effects)]
        following = paragraphs[at + 1].remedy if at + 1 < len(paragraphs) else ""
        if each.remedy not in ("", following):
            lines.append(f"To fix it: {each.remedy}")
        yield "\n".join(lines)


def _lines_of(effects: Sequence[Effect]) -> Iterator[str]:
    """Yield a line for each kind of effect. It names the user's own things first."""
    for kind, label in EFFECTS.items():
        names = {name for each, name in effects if each == kind}
        ordered = sorted(names, key=lambda name: (name.startswith("kube-system/"), name))
        more = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
        if names:
            yield f"{label}: {shortened(', '.join(ordered[:MAX_NAMES]), MAX_LIST)}{more}"
