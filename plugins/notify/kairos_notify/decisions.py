"""Decides what the next message says, from the tracks and from what the owner already knows. No I/O.

Problems that a lost machine may have caused share its messages where they can. None waits for its return.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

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

    new = [each for key, each in tracks.items() if each.is_present and key not in known.told]
    new = [each for each in new if not known.is_muted(each.problem)]
    gone = [each for each in reported if not each.is_present and each.good > 0]

    opening = [each for each in new if each.overdue >= 0]
    closing = [each for each in gone if not each.problem.is_loss and _has_ended(each, returned)] + ended
    overdue = [each.overdue for each in new] + [each.good - each.close_after for each in gone]
    ongoing = [each for each in reported if known.wants_reminder and each.problem.key in known.told]
    ongoing = [each for each in ongoing if each.good == 0 and not known.is_muted(each.problem)]

    if not ongoing and (not (opening or closing) or _should_gather(overdue)):
        return None
    newly_lost = {each.problem.peer for each in opening if each.problem.is_loss}
    # Maintenance explains a problem better than a loss does, such as a slow start during a rollout.
    opening += [each for each in new if each.cause in newly_lost and not each.is_excused and each not in opening]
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
    return tuple(Told(_described(each), each.cause, int(each.close_after)) for each in ordered)


def _described(track: Track) -> Problem:
    if track.is_present and track.is_flapping and track.bad < track.open_after:
        return replace(track.problem, message=f"{track.problem.message}; this problem keeps coming back")
    return track.problem
