"""Measures how long each problem has lasted or been gone, and which lost machine may have caused it. No I/O.

It counts only time that this sender has observed, and uses no wall clock. So a start, a freeze or a wrong clock can
only delay a message.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from kairos_core.model import Command
from kairos_notify.problems import MINUTE, MORE, NOT_READY, OFFLINE, Key, Problem
from kairos_notify.records import Told
from kairos_notify.reports import MAX_REPORTED
from kairos_notify.samples import Sample

CLOSE_AFTER = 5 * MINUTE
"""Seconds for which a problem must be gone before its end is sent."""

MAX_CLOSE_AFTER = 60 * MINUTE
"""The same for a problem that keeps coming back. Each return within this time doubles the wait."""

RESET_AFTER = MINUTE
"""Seconds without a problem after which its time counts from zero. Shorter gaps are part of the problem."""

FORGET_AFTER = 20 * MINUTE
"""Seconds without a problem after which its earlier occurrences no longer count."""

FLAPPING = 3
"""The occurrence from which the times of a problem add up. Two reboots in a row are ordinary work."""

SETTLE = 15 * MINUTE
"""Seconds that Kubernetes may need to recover from the loss of a machine, from its return, or from maintenance."""

SLOW_RESTORE = 45 * MINUTE
"""Seconds for which maintenance may keep a machine from being ready. On small machines, a restore may wait 30 minutes
for the master, and the other machines start only after it."""

EFFECT_DELAY = 5 * MINUTE
"""Seconds that a possible effect of a loss must last. A probe may need 13 minutes, and a message is due after 20."""

AFTERMATH = 5 * MINUTE
"""Seconds after maintenance in which a new problem is still put down to it."""

MAX_LOSSES = 8
MAX_OTHERS = 12
"""Lost machines and other problems that are named. The rest count as one problem each, so a record stays small."""

RESERVED = 4
"""Places among MAX_OTHERS that only a new code can take, so that many problems of one kind hide no other kind."""

MAX_ABSENT = 100
"""Problems that are remembered although they are gone and had no message."""

_MORE_LOSSES = Problem(
    code=OFFLINE, peer="more", message="more machines do not answer than are listed", remedy=Command("kairos status")
)
_MORE_OTHERS = Problem(
    code=MORE, message="there are more problems than are listed", remedy=Command("kairos doctor --all")
)
_OVERFLOWS = (_MORE_LOSSES.key, _MORE_OTHERS.key)


@dataclass(frozen=True, slots=True, kw_only=True)
class Track:
    """The history of one problem."""

    problem: Problem
    is_present: bool = False
    bad: float = 0.0  # seconds for which it has lasted
    good: float = 0.0  # seconds since it was last seen
    is_excused: bool = False  # it began during maintenance
    cause: str = ""  # the peer ID of a machine that was lost or came back when it began
    close_after: float = CLOSE_AFTER
    earlier_count: int = 0  # of its recent occurrences outside maintenance
    earlier_seconds: float = 0.0  # for which those have lasted together

    @property
    def open_after(self) -> float:
        """The seconds for which it must last."""
        if self.is_excused and self.problem.code == NOT_READY:
            return SLOW_RESTORE
        if self.is_excused:
            return max(self.problem.delay, SETTLE)
        if self.cause:
            return max(self.problem.delay, EFFECT_DELAY)
        return self.problem.delay

    @property
    def is_flapping(self) -> bool:
        """True if it keeps coming back, and maintenance does not explain that."""
        return self.earlier_count + 1 >= FLAPPING and not self.is_excused

    @property
    def overdue(self) -> float:
        """The seconds since its first message became due. They are negative before that."""
        lasted = self.bad + self.earlier_seconds if self.is_flapping else self.bad
        return lasted - self.open_after


class Tracker:
    """The tracks of one sender, by the key of their problem."""

    def __init__(self) -> None:
        self.tracks: dict[Key, Track] = {}
        self._since_busy = AFTERMATH
        self._told: set[Key] = set()
        self._closed: dict[Key, tuple[float, float]] = {}  # the seconds since then, and the next `close_after`

    def observe(self, sample: Sample, told: Iterable[Told], seconds: float) -> None:
        """Take in a sample, `seconds` after the last one. `told` are the problems that the owner knows of."""
        self._follow({each.problem.key: each for each in told}, seconds)
        self._since_busy = 0.0 if sample.is_busy else self._since_busy + seconds
        present = self._admit(sample)
        for key, track in self.tracks.items():
            if key in present:
                self.tracks[key] = self._seen(replace(track, problem=present[key]), seconds)
            elif key in self._told and sample.is_unknown(track.problem):
                self.tracks[key] = replace(track, is_present=False, good=0.0)
            else:
                self.tracks[key] = self._not_seen(track, seconds)
        self._forget()
        self.tracks = {key: self._explained(each, sample) for key, each in self.tracks.items()}

    def _seen(self, track: Track, seconds: float) -> Track:
        if track.good < RESET_AFTER:
            return replace(track, is_present=True, bad=track.bad + seconds, good=0.0)
        if track.problem.key not in self._told:
            track = replace(track, is_excused=False, cause="")
        if track.is_flapping:  # its usual pause is not its end
            track = replace(track, close_after=max(track.close_after, min(2 * track.good, FORGET_AFTER)))
        return replace(track, is_present=True, good=0.0)

    def _not_seen(self, track: Track, seconds: float) -> Track:
        gone = 0.0 if track.is_present else track.good + seconds
        has_just_ended = track.good < RESET_AFTER <= gone
        if has_just_ended and not track.is_excused and track.problem.key not in self._told:
            lasted = track.bad + seconds  # its first sample stands for an interval too
            track = replace(
                track, earlier_count=track.earlier_count + 1, earlier_seconds=track.earlier_seconds + lasted
            )
        return replace(track, is_present=False, good=gone, bad=track.bad if gone < RESET_AFTER else 0.0)

    def _is_active(self, track: Track) -> bool:
        return track.is_present or track.problem.key in self._told

    def _forget(self) -> None:
        absent = sorted((each.good, key) for key, each in self.tracks.items() if not self._is_active(each))
        for position, (gone, key) in enumerate(absent):
            if gone >= FORGET_AFTER or position >= MAX_ABSENT:
                del self.tracks[key]

    def _follow(self, told: dict[Key, Told], seconds: float) -> None:
        """Take over the problems that other senders have opened, and remember those that were closed."""
        recent = ((key, age + seconds, wait) for key, (age, wait) in self._closed.items())
        self._closed = {key: (age, wait) for key, age, wait in recent if age < MAX_CLOSE_AFTER}
        for key in self._told - told.keys():
            if track := self.tracks.get(key):
                self._closed[key] = 0.0, min(2 * track.close_after, MAX_CLOSE_AFTER)
                if not track.is_present:
                    del self.tracks[key]
        for key, each in told.items():
            if key not in self._told:
                track = self.tracks.get(key) or Track(problem=each.problem)
                # A sender that was off itself knows only from the record how often the problem has returned.
                wait = max(track.close_after, self._next_wait(key), min(each.close_after, MAX_CLOSE_AFTER))
                # An earlier occurrence says nothing about the end of one that only another sender has seen.
                self.tracks[key] = replace(track, cause=each.cause, close_after=wait, good=0.0)
        self._told = set(told)

    def _next_wait(self, key: Key) -> float:
        _, wait = self._closed.get(key, (0.0, CLOSE_AFTER))
        return wait

    def _admit(self, sample: Sample) -> dict[Key, Problem]:
        """Start tracks for new problems while there is room. Return the problems that are present and have a track."""
        named = {key: each.problem for key, each in self.tracks.items() if self._is_active(each)}
        present = {}
        for each in sample.problems.values():
            problem = each
            if each.key not in named and not _has_room(each, named.values()):
                problem = _MORE_LOSSES if each.is_loss else _MORE_OTHERS
            key = problem.key
            named[key] = problem
            present[key] = problem
            if key not in self.tracks:
                self.tracks[key] = Track(problem=problem, good=FORGET_AFTER, close_after=self._next_wait(key))
        return present

    def _explained(self, track: Track, sample: Sample) -> Track:
        """Return a track with what explains it. That is settled once it has lasted for its own delay."""
        problem = track.problem
        if problem.key in self._told or not track.is_present or track.bad > problem.delay:
            return track
        if problem.is_loss:
            machine = sample.machines.get(problem.peer)
            return replace(track, is_excused=machine is not None and machine.is_in_maintenance)
        if not problem.may_be_effect:
            return track
        is_excused = track.is_excused or self._since_busy < AFTERMATH
        return replace(track, is_excused=is_excused, cause=track.cause or self._recent_loss())

    def _recent_loss(self) -> str:
        """Return the machine whose loss or return is the most recent, if that can explain a new problem."""
        recent = (each for each in self.tracks.values() if self._is_active(each) or each.good < AFTERMATH)
        losses = (each for each in recent if each.problem.is_loss)
        ages = [(each.bad if each.is_present else each.good, each.problem.peer) for each in losses]
        age, peer = min(ages, default=(0.0, ""))
        return peer if age < SETTLE else ""


def _has_room(problem: Problem, named: Iterable[Problem]) -> bool:
    """Return True if a problem can be named besides the others."""
    rivals = [each for each in named if each.is_loss == problem.is_loss and each.key not in _OVERFLOWS]
    if problem.is_loss:
        return len(rivals) < MAX_LOSSES
    reserved = RESERVED if any(each.code == problem.code for each in rivals) else 0
    if len(rivals) >= MAX_OTHERS - reserved:
        return False
    # Machines cannot crowd out the problems of the cluster, nor can one machine crowd out another's.
    peers = [each.peer for each in rivals if each.peer]
    return not problem.peer or (len(peers) < 2 * MAX_REPORTED and peers.count(problem.peer) < MAX_REPORTED)
