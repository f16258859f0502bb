"""Turns the findings that are worth a message into problems, according to their kinds. No I/O."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kairos_core.model import Cause, FindingKind
from kairos_sdk.findings import OTHER_MACHINES
from kairos_sdk.text import clean

OFFLINE = "machine-offline"
NOT_READY = "machine-not-ready"
CUT_OFF = "cut-off"
MORE = "more-problems"
FAILING = "notify-failing"
REPORTED = "machine-reports-problem"

MINUTE = 60.0

MAX_DELAY = 60 * MINUTE
"""Seconds of the longest delay that a kind can ask for."""

MAX_SUBJECT = 200
MAX_MESSAGE = 400
MAX_REMEDY = 600
"""Bytes of a problem's texts, so that a machine's problems fit into a ledger entry."""

KIND_FIELDS = ("delay", "cause", "is_per_machine", "notifies_as_note")

_CODE = re.compile(r"[a-z0-9-]{1,64}")

Key = tuple[str, str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A finding that is worth a message. `peer` and `machine` are empty if it concerns the whole cluster."""

    code: str
    subject: str = ""
    peer: str = ""
    machine: str = ""
    message: str = ""
    remedy: str = ""
    declared: FindingKind | None = field(default=None, compare=False, repr=False)

    @property
    def key(self) -> Key:
        """The identity of the problem. Its texts may change while it lasts."""
        return self.code, self.subject, self.peer

    @property
    def digest(self) -> str:
        """A short hash of the code and the subject."""
        return hashlib.sha256(f"{self.code} {self.subject}".encode()).hexdigest()[:8]

    @property
    def kind(self) -> FindingKind:
        """The kind that its check has declared, or else the default."""
        return self.declared or FindingKind(self.code)

    @property
    def delay(self) -> float:
        """The seconds for which it must last before it is sent."""
        return self.kind.delay

    @property
    def is_loss(self) -> bool:
        """True if machines do not answer."""
        return self.code in (OFFLINE, CUT_OFF)

    @property
    def is_of_one_machine(self) -> bool:
        """True if the same finding on another machine is another problem."""
        return self.kind.is_per_machine

    @property
    def may_be_effect(self) -> bool:
        """True if the loss of a machine, or maintenance, can cause it."""
        return not self.is_loss and self.kind.cause is not Cause.NONE


def shortened(value: object, limit: int) -> str:
    """Return a peer's text as one printable line of at most `limit` bytes."""
    encoded = clean(value, limit + 1).encode()
    if len(encoded) <= limit:
        return encoded.decode()
    return encoded[: limit - 3].decode(errors="ignore") + "..."


def read_problem(code: object, subject: object, message: object, remedy: object, kind: object = None) -> Problem:
    """Return a problem with valid and bounded texts. `kind` has the fields of a `FindingKind`."""
    valid_code = code if isinstance(code, str) and _CODE.fullmatch(code) else "unknown"
    return Problem(
        code=valid_code,
        subject=shortened(subject, MAX_SUBJECT),
        message=shortened(message, MAX_MESSAGE),
        remedy=shortened(remedy, MAX_REMEDY),
        declared=_read_kind(valid_code, kind) if isinstance(kind, Mapping) else None,
    )


def fields_of(kind: FindingKind) -> dict[str, Any]:
    """Return the fields of a kind for the ledger, in the order of `KIND_FIELDS`."""
    values = int(kind.delay), kind.cause.value, kind.is_per_machine, kind.notifies_as_note
    return dict(zip(KIND_FIELDS, values, strict=True))


def _read_kind(code: str, fields: Mapping[str, Any]) -> FindingKind:
    """Parse a kind. An invalid field gets its default, and so does a cause that a later version has added."""
    default = FindingKind(code)
    delay = fields.get("delay")
    return FindingKind(
        code,
        delay=min(delay, MAX_DELAY) if isinstance(delay, int | float) and delay >= 0 else default.delay,
        cause=next((each for each in Cause if each == fields.get("cause")), default.cause),
        is_per_machine=fields.get("is_per_machine") is True,
        notifies_as_note=fields.get("notifies_as_note") is True,
    )


def problem_of(finding: Mapping[str, Any], machine: str) -> Problem | None:
    """Return the problem for a finding of the doctor on `machine`, or None if it is not worth a message."""
    code = finding["code"]
    if finding["verdict"] == "ok" or code == REPORTED or finding["check"] == OTHER_MACHINES:
        return None
    subject = finding["subject"]
    if not code:  # a plugin need not give one
        subject = subject or finding["check"]
    problem = read_problem(code, subject, finding["message"], finding["remedy"], finding.get("kind") or {})
    kind = problem.kind
    if kind.cause is Cause.OFFLINE_MASTER or not (finding["verdict"] == "wrong" or kind.notifies_as_note):
        return None
    # A machine's doctor does not name that machine, but a message must.
    if subject == machine and not kind.is_per_machine and machine not in problem.message.replace(":", " ").split():
        return replace(problem, message=shortened(f"{machine}: {problem.message}", MAX_MESSAGE))
    return problem
