"""Decides what the next message says, from the tracks and from what the owner already knows. No I/O.

A lost machine causes further problems, which begin and end at other times. They get no message of their own: they are
part of the machine's two messages, or of the daily reminder.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from kairos_notify.problems import MINUTE, Key, Problem
from kairos_notify.records import Told
from kairos_notify.tracker import RESET_AFTER, SETTLE, Track

GATHER = MINUTE
"""Seconds for which a message waits for other problems that are about to open or close."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """The content of one message."""

    opened: tuple[Told, ...] = ()
    resolved: tuple[Told, ...] = ()
    ongoing: tuple[Told, ...] = ()  # only in a reminder
    missed: frozenset[Key] = frozenset()  # the resolved problems whose first message has never arrived

    def applied_to(self, told: Iterable[Told]) -> tuple[Told, ...]:
        """Return the problems that are open once this message has arrived."""
        known = {each.problem.key: each for each in (*told, *self.ongoing, *self.opened)}
        ended = {each.problem.key for each in self.resolved}
        return tuple(each for key, each in known.items() if key not in ended)


@dataclass(frozen=True, slots=True, kw_only=True)
class Knowledge:
    """The state of one destination. `missed` are problems whose message could not be delivered."""

    told: Mapping[Key, Told]
    missed: Collection[Key] = ()
    muted: Collection[str] = ()
    wants_reminder: bool = False

    def is_muted(self, problem: Problem) -> bool:
        """Return True if the owner has muted the problem's code, subject or machine."""
        return any(each in self.muted for each in (problem.code, problem.subject, problem.machine))


def decide(tracks: Mapping[Key, Track], known: Knowledge) -> Update | None:
    """Return the message that is due, or None."""
    reported = [each for key, each in tracks.items() if key in known.told or key in known.missed]
    ended = [each for each in reported if each.problem.is_loss and _has_recovered(each, tracks.values())]
    returned = {each.problem.peer for each in ended}
    lost = [each for each in tracks.values() if each.problem.is_loss and (each.is_present or each in reported)]
    away = {each.problem.peer for each in lost} - returned

    new = [each for key, each in tracks.items() if each.is_present and key not in known.told]
    new = [each for each in new if not known.is_muted(each.problem)]
    free = [each for each in new if each.cause not in away]
    gone = [each for each in reported if not each.is_present and each.good > 0 and each.cause not in away]

    opening = [each for each in free if each.bad >= each.open_after]
    closing = [each for each in gone if not each.problem.is_loss and _has_ended(each, returned)] + ended
    overdue = [each.bad - each.open_after for each in free] + [each.good - each.close_after for each in gone]
    ongoing = [each for each in reported if each.problem.key in known.told and each not in closing]
    ongoing = [each for each in ongoing if each.good == 0 and not known.is_muted(each.problem)]

    if known.wants_reminder and ongoing:
        opening += [each for each in new if each not in free and each.bad >= each.open_after]
    elif not (opening or closing) or _should_gather(overdue):
        return None
    else:
        ongoing = []
    newly_lost = {each.problem.peer for each in opening if each.problem.is_loss}
    opening += [each for each in new if each.cause in newly_lost and each not in opening]
    missed = frozenset(each.problem.key for each in closing if each.problem.key not in known.told)
    return Update(opened=_rows(opening), resolved=_rows(closing), ongoing=_rows(ongoing), missed=missed)


def _has_recovered(loss: Track, tracks: Iterable[Track]) -> bool:
    """Return True if a machine is back, and its effects have ended or have had their time."""
    if loss.good < loss.close_after:
        return False
    effects = (each for each in tracks if each.cause == loss.problem.peer)
    return loss.good >= loss.close_after + SETTLE or all(each.good >= RESET_AFTER for each in effects)


def _has_ended(track: Track, returned: Collection[str]) -> bool:
    return track.good >= track.close_after or track.cause in returned


def _should_gather(overdue: Collection[float]) -> bool:
    """Return True if another problem is about to be due, and none has waited for too long."""
    return max(overdue, default=GATHER) < GATHER and any(-GATHER <= each < 0 for each in overdue)


def _rows(tracks: Iterable[Track]) -> tuple[Told, ...]:
    """Return the problems of tracks, with the lost machines first."""
    ordered = sorted(tracks, key=lambda each: (not each.problem.is_loss, each.problem.key))
    return tuple(Told(each.problem, each.cause) for each in ordered)
