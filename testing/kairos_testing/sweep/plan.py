"""Names the steps and faults, and chooses the trials of a run. No I/O."""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path


class Fault(StrEnum):
    """The event that strikes the machine or the command of a step."""

    POWER_CUT = "power-cut"
    LOST_MACHINE = "lost-machine"
    FULL_DISK = "full-disk"
    FAILED_WRITE = "failed-write"
    KILLED_COMMAND = "killed-command"
    CTRL_C = "ctrl-c"
    CLOSED_LID = "closed-lid"


MAIN_FAULTS = (Fault.POWER_CUT, Fault.KILLED_COMMAND)
"""One of these is possible after each change and each request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A change of a file, or a request that changes something. Equal steps differ only in machine, time and ids."""

    role: str  # that of its machine before the operation: laptop, master or worker, and whether it is the target
    call: str  # a function of `os`, or an HTTP method
    path: str  # with * for each id
    site: str  # the calls in Kairos that have led to it, innermost first

    def __str__(self) -> str:
        return f"{self.role}: {self.call} {self.path} at {self.site}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """One fault at one step. `occurrence` counts equal steps from 1."""

    operation: str
    step: Step
    occurrence: int
    fault: Fault

    @property
    def id(self) -> str:
        """A short name, which stays the same until a function in the step's `site` changes."""
        text = f"{self.operation} {self.step} {self.occurrence} {self.fault}"
        return hashlib.sha256(text.encode()).hexdigest()[:8]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The trials to play, and where their results and the logs of their failures go."""

    results: Path
    faults: Collection[Fault] = tuple(Fault)
    percent: float = 100.0
    seed: int = 1  # chooses that share of the trials
    occurrences: int = 1
    only: Collection[str] = ()  # ids, which override all of the above
    passed: Collection[str] = ()  # the ids of earlier runs, which are left out
    played_elsewhere: Collection[tuple[str, str]] = ()  # steps with faults, which are left out too
    logs: Path | None = None

    def has(self, trial: Trial) -> bool:
        """Return True if the trial is to be played. A larger share with the same seed includes each smaller one."""
        if self.only:
            return trial.id in self.only
        if trial.fault not in self.faults or trial.occurrence > self.occurrences or trial.id in self.passed:
            return False
        if (str(trial.step), trial.fault) in self.played_elsewhere:
            return False
        lot = int.from_bytes(hashlib.sha256(f"{self.seed} {trial.id}".encode()).digest()[:4]) / 2**32
        return 100 * lot < self.percent
