"""The client's attempts, the gaps between its answers, and which gaps a plan announces. No I/O.

Times are seconds since the host's boot, which pods read from /proc/uptime.
"""

from dataclasses import dataclass
from enum import StrEnum
from itertools import groupby

from tests.system.client.objects import DATABASE_POD

REPLACED_PODS = "The applications of these pods pause meanwhile, and so do DNS and the Ingress"
"""From the plan of a restore."""

NEW_BACKEND = "pods on different nodes may not reach each other"
"""From the plan of an `apply` that changes flannel's backend."""


class Kind(StrEnum):
    PAGE = "pages"
    LOOKUP = "lookups"
    WRITE = "writes"


@dataclass(frozen=True)
class Attempt:
    """`detail` is the error, or the ID of a row that the database has acknowledged."""

    began: float
    ended: float
    is_answered: bool
    detail: str


@dataclass(frozen=True)
class Gap:
    """Consecutive attempts that have failed through one node, or from its pod."""

    kind: Kind
    node: str
    failures: list[Attempt]

    @property
    def began(self):
        return self.failures[0].began

    @property
    def ended(self):
        return self.failures[-1].ended

    @property
    def seconds(self):
        return self.ended - self.began

    def describe(self, start):
        when = f"{self.seconds:.1f} s from second {self.began - start:.1f}"
        return f"{self.node}: {len(self.failures)} {self.kind} failed for {when}: {self.failures[0].detail[:100]}"


def parse(log):
    """Return the attempts of lines "BEGAN ENDED answered|failed [DETAIL]". The last line may still be written."""
    attempts = []
    for line in log.split("\n")[:-1]:
        began, ended, result, *detail = line.split()
        attempts.append(Attempt(float(began), float(ended), result == "answered", " ".join(detail)))
    return attempts


def find_gaps(kind, node, attempts):
    runs = groupby(attempts, key=lambda attempt: attempt.is_answered)
    return [Gap(kind, node, list(run)) for is_answered, run in runs if not is_answered]


def is_announced(gap, plan):
    """Return whether the output of a command has told the user to expect this gap."""
    return REPLACED_PODS in plan or NEW_BACKEND in plan or (gap.kind is Kind.WRITE and DATABASE_POD in plan)


def without_reboot(gaps, node, moment):
    """Leave out the node's own gaps in the one period in which it has served no page, because it was off then."""
    own = [gap for gap in gaps if gap.node == node]
    [down] = [gap for gap in own if gap.kind is Kind.PAGE and gap.began - 1 <= moment <= gap.ended]
    return [gap for gap in gaps if gap not in own or gap.ended < down.began or gap.began > down.ended]
