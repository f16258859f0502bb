"""The faults of one machine: their entry in the ledger, and their findings. No I/O.

    disks           {mount point: "read-only", "io-errors" or "hung"}
    exits           the unplanned exits of Kubernetes; see `Incidents.to_entry`. The last one's `status` and
                    `out_of_memory` are there too
    undervoltage    the incidents of undervoltage, at most one an hour
    clock           the seconds by which the machine's clock is behind the network's; negative if it is ahead

The topic is `machine-health`, and a healthy machine has no entry. An entry has no sentences: each reader words them,
so that a member can neither blame another machine nor suggest a command.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import islice
from typing import Any

from kairos_core import Finding, Severity
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_sdk.findings import THIS_MACHINE
from kairos_sdk.text import clean, format_age

TOPIC = "machine-health"
"""The topic in which a node reports its faults: `disks`, `exits`, `undervoltage` and `clock`."""

DAY = 86400.0
"""Seconds for which an incident is remembered. A fault that only a nightly load causes thus stays one problem."""

MANY_EXITS = 3
"""Unplanned exits within a day that are worth a finding. One or two may be an administrator's `kill`."""

MAX_DISKS = 4
"""Disks that are read from an entry. No engine has more data directories."""

KILLED = -9
"""The exit status after SIGKILL on Linux. The reader of an entry may run on another system."""

_MAX_COUNT = 1_000_000
_MAX_SKEW = 10**10

_DISK_READ_ONLY = FindingKind("disk-read-only", cause=Cause.NONE, is_per_machine=True)
# These two outlast their cause by a day. As notes, they stop no command that needs a healthy cluster.
_KUBERNETES_EXITS = FindingKind(
    "kubernetes-keeps-exiting", cause=Cause.NONE, is_per_machine=True, notifies_as_note=True
)
_UNDERVOLTAGE = FindingKind("undervoltage", cause=Cause.NONE, is_per_machine=True, notifies_as_note=True)
_OTHER_CLOCK = FindingKind("other-clock-skew", cause=Cause.NONE)


class DiskFault(StrEnum):
    """The way in which a disk refuses writes."""

    READ_ONLY = "read-only"
    IO_ERRORS = "io-errors"
    HUNG = "hung"


_DISK_TEXTS: Mapping[str, str] = {
    DiskFault.READ_ONLY: "has become read-only",
    DiskFault.IO_ERRORS: "fails with I/O errors",
    DiskFault.HUNG: "does not respond",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Incidents:
    """The recent occurrences of a fault. `limit` of them in a day are a problem, until a day has passed without one."""

    limit: int
    count: int = 0
    times: tuple[float, ...] = ()  # of the last `limit` ones

    @property
    def is_problem(self) -> bool:
        return self.count >= self.limit

    def with_another(self, now: float) -> Incidents:
        recent = self.at(now)
        return replace(recent, count=recent.count + 1, times=(*recent.times, now)[-self.limit :])

    def at(self, now: float) -> Incidents:
        """Return those that still count."""
        recent = tuple(each for each in self.times if now - each < DAY)
        if recent and self.is_problem:
            return self
        return replace(self, count=len(recent), times=recent)

    def to_entry(self, origin: float) -> dict[str, Any]:
        """Return the `count`, and the `times` in Unix time. `origin` is the Unix time at which `now` was 0."""
        return {"count": self.count, "times": [round(origin + each) for each in self.times]}

    def restored(self, entry: object, origin: float, now: float) -> Incidents:
        """Return the incidents in this machine's earlier entry. After a boot, the clock may be behind their times."""
        match entry:
            case {"count": int(count), "times": list(stamps)}:
                times = tuple(min(each - origin, now) for each in stamps if isinstance(each, int))
                return replace(self, count=count, times=times[-self.limit :]).at(now)
        return self


def findings_of(machine: str, entry: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield the findings for a machine's entry, which may be malformed."""
    disks = entry.get("disks")
    for point, fault in islice(disks.items(), MAX_DISKS) if isinstance(disks, Mapping) else ():
        yield _disk_finding(machine, clean(point), _DISK_TEXTS.get(clean(fault), "refuses writes"))
    if _count_in(entry.get("undervoltage")):
        message = f"{machine} has had undervoltage in the last day, which can crash it and damage its disk"
        remedy = "use a stronger power supply or a shorter cable, and give USB disks their own power"
        yield Finding(THIS_MACHINE, Severity.NOTE, message, remedy, kind=_UNDERVOLTAGE, subject=machine)
    if _count_in(entry.get("exits")) >= MANY_EXITS:
        yield _exits_finding(machine, entry["exits"])


def clock_findings(machine: str, entry: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield a finding if another machine's clock is wrong. That machine's own status has the problem `clock-skew`."""
    behind = entry.get("clock")
    if isinstance(behind, int) and 0 < abs(behind) < _MAX_SKEW:
        side = "behind" if behind > 0 else "ahead of"
        span = format_age(abs(behind) + 30).removesuffix(" ago")  # to the nearest minute
        message = f"the clock of {machine} is {span} {side} the network's, so Kubernetes may reject certificates"
        command = Command(f"ssh {machine} sudo date -s @$(date +%s)")
        remedy = Remedy("without a time server, set it from a computer whose clock is right: ", command)
        yield Finding(THIS_MACHINE, Severity.WRONG, message, remedy, kind=_OTHER_CLOCK, subject=machine)


def _count_in(incidents: object) -> int:
    match incidents:
        case {"count": int(count)} if 0 < count < _MAX_COUNT:
            return count
    return 0


def _disk_finding(machine: str, point: str, text: str) -> Finding:
    remedy = Remedy(
        f"to see the kernel's errors, run on {machine}: ",
        Command("sudo dmesg"),
        ". Copy any data that has no backup, then repair the file system with fsck and reboot. "
        "If it is an SD card, or fails again, replace it",
    )
    message = f"the disk {point} of {machine} {text}, so nothing can be saved on it"
    return Finding(THIS_MACHINE, Severity.WRONG, message, remedy, kind=_DISK_READ_ONLY, subject=f"{machine} {point}")


def _exits_finding(machine: str, exits: Mapping[str, Any]) -> Finding:
    message = f"Kubernetes keeps exiting on {machine}: it was started again {exits['count']} times"
    remedy = Remedy(f"to see its log, run on {machine}: ", Command("kairos engine logs"))
    if exits.get("out_of_memory") is True:
        message += ". The last time, the kernel probably killed it for lack of memory"
        remedy = Remedy(
            f"give the pods memory limits, or move some away. To see what the kernel has killed, run on {machine}: ",
            Command("sudo dmesg"),
        )
    elif cause := _describe_status(exits.get("status")):
        message += f". The last time, it {cause}"
    return Finding(THIS_MACHINE, Severity.NOTE, message, remedy, kind=_KUBERNETES_EXITS, subject=machine)


def _describe_status(status: object) -> str:
    if not isinstance(status, int) or abs(status) > 255:
        return ""
    if status >= 0:
        return f"exited with code {status}"
    return "was killed by SIGKILL" if status == KILLED else f"was killed by signal {-status}"
