"""The file of a sweep's results. Each trial appends one line of JSON, so a sweep that was stopped can continue."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import NamedTuple

from kairos_testing.sweep.plan import MAIN_FAULTS

UNDISTURBED = "none"
"""The fault of the run from which the trials fork."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The end of a trial. `failure` is empty if it has passed."""

    id: str
    operation: str
    fault: str
    step: str = ""
    failure: str = ""
    transcript: Sequence[str] = ()
    all_steps: Sequence[str] = ()  # only of the run without a fault
    cpu: float = 0.0

    def encode(self) -> str:
        """Return the line for the file."""
        return f"{json.dumps(asdict(self))}\n"

    def describe(self) -> str:
        """Return what has happened in a failed trial, and how to play it again."""
        again = f"To play it again: python -m kairos_testing.sweep {self.operation} --only {self.id}"
        return "\n".join([*self.transcript, f"{self.operation} has failed with {self.fault}:", self.failure, again])


class Summary(NamedTuple):
    """The state of an operation's sweep."""

    operation: str
    steps: int  # in the last run without a fault
    struck: int  # those of them that have had a power cut or a killed command, in any operation
    trials: int
    failures: int  # the trials that have ever failed
    left: int  # those whose last result is a failure


def read_results(file: Path) -> list[Result]:
    """Return all results in a file, oldest first. A file that does not exist has none."""
    lines = file.read_text().splitlines() if file.exists() else []
    return [Result(**json.loads(line)) for line in lines]


def latest(results: Sequence[Result]) -> list[Result]:
    """Return the last result of each trial."""
    return list({each.id: each for each in results}.values())


def summarize(results: Sequence[Result]) -> Iterator[Summary]:
    """Yield the numbers of each operation."""
    struck = {each.step for each in results if each.fault in MAIN_FAULTS}
    for operation in dict.fromkeys(each.operation for each in results):
        own = [each for each in results if each.operation == operation]
        last = latest(own)
        steps = {step for each in last for step in each.all_steps}
        yield Summary(
            operation=operation,
            steps=len(steps),
            struck=len(steps & struck),
            trials=sum(each.fault != UNDISTURBED for each in last),
            failures=len({each.id for each in own if each.failure}),
            left=sum(bool(each.failure) for each in last),
        )
