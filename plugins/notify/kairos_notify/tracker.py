"""Measures how long each problem has lasted or been gone, and which lost machine may have caused it. No I/O.

It counts only time that this sender has observed, and uses no wall clock. So a start, a freeze or a wrong clock can
only delay a message.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace

from kairos_core.model import Command
from kairos_notify.problems import MINUTE, MORE, OFFLINE, Key, Problem
from kairos_notify.records import Told
from kairos_notify.reports import MAX_REPORTED
from kairos_notify.samples import Sample

CLOSE_AFTER = 5 * MINUTE
"""Seconds for which a problem must be gone before its end is sent."""

MAX_CLOSE_AFTER = 60 * MINUTE
"""The same for a problem that keeps coming back. Each return within this time doubles the wait."""

RESET_AFTER = MINUTE
"""Seconds without a problem after which its time counts from zero. Shorter gaps are part of the problem."""

SETTLE = 15 * MINUTE
"""Seconds that Kubernetes may need to recover from the loss of a machine, from its return, or from maintenance."""

AFTERMATH = 5 * MINUTE
"""Seconds after maintenance in which a new problem is still put down to it."""

MAX_LOSSES = 8
MAX_OTHERS = 12
"""Lost machines and other problems that are named. The rest count as one problem each, so a record stays small."""

_MORE_LOSSES = Problem(
    code=OFFLINE, peer="more", message="more machines do not answer than are listed", remedy=Command("kairos status")
)
_MORE_OTHERS = Problem(
    code=MORE, message="there are more problems than are listed", remedy=Command("kairos doctor --all")
)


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

    @property
    def open_after(self) -> float:
        """The seconds for which it must last."""
        if self.is_excused or self.cause:
            return max(self.problem.delay, SETTLE)
        return self.problem.delay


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
        tracks = {}
        for key, track in self.tracks.items():
            if key in present:
                lasted = track.bad + seconds if track.is_present else track.bad
                tracks[key] = replace(track, problem=present[key], is_present=True, bad=lasted, good=0.0)
            elif sample.is_unknown(track.problem):
                tracks[key] = replace(track, is_present=False, good=0.0)
            else:
                gone = 0.0 if track.is_present else track.good + seconds
                tracks[key] = replace(track, is_present=False, good=gone, bad=track.bad if gone < RESET_AFTER else 0.0)
        self.tracks = {key: each for key, each in tracks.items() if self._is_kept(each, sample)}
        self.tracks = {key: self._explained(each, sample) for key, each in self.tracks.items()}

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
                self.tracks[key] = replace(track, cause=each.cause)
        self._told = set(told)

    def _admit(self, sample: Sample) -> dict[Key, Problem]:
        """Start tracks for new problems while there is room. Return the problems that are present and have a track."""
        used = Counter(name for each in self.tracks.values() for name, _ in _limits(each.problem))
        present = {}
        for each in sample.problems.values():
            problem = each
            if each.key not in self.tracks:
                if all(used[name] < limit for name, limit in _limits(each)):
                    used.update(name for name, _ in _limits(each))
                else:
                    problem = _MORE_LOSSES if each.is_loss else _MORE_OTHERS
            present[problem.key] = problem
            if problem.key not in self.tracks:
                _, wait = self._closed.get(problem.key, (0.0, CLOSE_AFTER))
                self.tracks[problem.key] = Track(problem=problem, close_after=wait)
        return present

    def _is_kept(self, track: Track, sample: Sample) -> bool:
        if track.is_present or track.problem.key in self._told:
            return True
        if sample.is_unknown(track.problem):
            return False
        return track.good < (AFTERMATH if track.problem.is_loss else RESET_AFTER)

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
        return replace(track, is_excused=is_excused, cause=track.cause or self._cause_of(problem))

    def _cause_of(self, problem: Problem) -> str:
        """Return the machine whose loss or return is the most recent, if that can explain a new problem."""
        losses = (each for each in self.tracks.values() if each.problem.is_loss)
        ages = [(each.bad if each.is_present else each.good, each.problem.peer) for each in losses]
        age, peer = min(ages, default=(0.0, ""))
        return peer if age < SETTLE or problem.may_be_late_effect else ""


def _limits(problem: Problem) -> list[tuple[str, int]]:
    """Return the names and sizes of the limits against which a problem counts."""
    if problem.key in (_MORE_LOSSES.key, _MORE_OTHERS.key):
        return []
    if problem.is_loss:
        return [("losses", MAX_LOSSES)]
    if not problem.peer:
        return [("others", MAX_OTHERS)]
    # Machines cannot crowd out the problems of the cluster, nor can one machine crowd out another's.
    return [("others", MAX_OTHERS), ("of machines", 2 * MAX_REPORTED), (problem.peer, MAX_REPORTED)]
