"""The health of one cluster, from the status and the findings of its bridge. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kairos_app.api.status import FindingDocument, MachineDocument, StatusDocument

_READY = ("ready", "idle")
_GONE = ("leaving", "removed")


class State(StrEnum):
    """The state of a cluster, in the order of the overview."""

    ERROR = "error"  # the laptop could not ask, for example because the cluster's file is invalid
    SILENT = "silent"
    UNHEALTHY = "unhealthy"
    HEALTHY = "healthy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that is wrong in a cluster. `code` and `subject` identify it, even if its message changes."""

    code: str
    subject: str = ""
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Health:
    """One line of the overview. The fields are the keys of its JSON."""

    name: str
    state: State
    ready: int = 0
    machines: int = 0
    kairos_versions: tuple[str, ...] = ()
    kubernetes_versions: tuple[str, ...] = ()
    outside_copy_age_seconds: float | None = None
    problems: tuple[Problem, ...] = ()

    @property
    def has_answered(self) -> bool:
        return self.state in (State.HEALTHY, State.UNHEALTHY)

    def problems_since(self, before: Health) -> list[Problem]:
        """Return the problems that the cluster did not have before."""
        known = {(each.code, each.subject) for each in before.problems}
        return [each for each in self.problems if (each.code, each.subject) not in known]


def from_error(name: str, error: Exception) -> Health:
    """Return the health of a cluster that the laptop could not ask."""
    problem = Problem(code="agent-unavailable", message=" ".join(str(error).split()))
    return Health(name=name, state=State.ERROR, problems=(problem,))


def from_answers(name: str, status: StatusDocument, findings: Sequence[FindingDocument]) -> Health:
    """Return a cluster's health. It is healthy if all machines are ready, and the doctor finds no problem."""
    nodes = [each for each in status["machines"] if each["kind"] == "node" and each["state"] not in _GONE]
    if not any(each["alive"] for each in nodes):
        problem = Problem(code="no-machines", message=status["verdict"]["message"])
        return Health(name=name, state=State.SILENT, problems=(problem,))
    unready = [each for each in nodes if each["state"] not in _READY]
    # The doctor has one finding for all offline machines, so that finding alone would not show a further one.
    problems = (*_doctors_problems(findings), *map(_machine_problem, unready))
    return Health(
        name=name,
        state=State.UNHEALTHY if problems else State.HEALTHY,
        ready=len(nodes) - len(unready),
        machines=len(nodes),
        kairos_versions=_distinct(each["version"] for each in nodes),
        kubernetes_versions=_distinct(each.get("details", {}).get("kubernetes") for each in nodes),
        problems=problems,
    )


def _doctors_problems(findings: Sequence[FindingDocument]) -> Iterable[Problem]:
    """Return each problem once. The first finding is a summary, which may repeat a later one."""
    problems = {}
    for finding in findings:
        if finding["verdict"] == "wrong":
            code = finding.get("code") or finding["check"]  # a plugin may give no code
            subject = finding.get("subject", "")
            problems[code, subject] = Problem(code=code, subject=subject, message=finding["message"])
    return problems.values()


def _machine_problem(machine: MachineDocument) -> Problem:
    message = f"{machine['name']} is not ready ({machine['state']})"
    return Problem(code="machine-not-ready", subject=machine["name"], message=message)


def _distinct(versions: Iterable[str | int | None]) -> tuple[str, ...]:
    return tuple(sorted({str(each) for each in versions if each}))
