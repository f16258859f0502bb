"""The ledger topic `fleet-offsite`, in which the machines with `p2p.offsite` say how current the outside copy is."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from kairos_core import Finding, JobHost, PeerId, Role, Severity, safe_name
from kairos_core.model import Command, Remedy
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.mirror import has_mirror
from kairos_fleet.backup.record import Record
from kairos_sdk.text import clean, format_age

TOPIC = "fleet-offsite"
CHECK = "outside copy"

MAX_TEXT = 400
"""Characters of each text in a machine's entry."""

MAX_REPORTS = 9
"""Entries that are read: as many as a cluster can have masters."""

SLACK = 1800
"""Seconds by which the copy may be later than two scheduled backups. An upload on a slow line takes that long."""

FIRST_NOTE = 86400
"""Seconds for which a new cluster has backups before the doctor suggests a copy outside it."""

_SET_UP = Command("kairos backup mirror")


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One machine's observations. Times are network time, and 0 means never.

    `setup` identifies its settings, and `since` is when it first ran with them. `backup` is the ID of the newest backup
    that it has copied, and `time` when that was taken. `damaged` is the problem that the check at `checked` has found.
    """

    setup: str = ""
    destination: str = ""
    since: int = 0
    backup: str = ""
    time: int = 0
    error: str = ""
    checked: int = 0
    damaged: str = ""

    def to_json(self) -> dict[str, Any]:
        """Return the ledger entry."""
        return asdict(self)

    @staticmethod
    def from_json(entry: Mapping[str, Any]) -> Report:
        """Read a ledger entry. An invalid field gets its default."""
        fields: dict[str, Any] = {}
        for name in ("setup", "destination", "backup", "error", "damaged"):
            fields[name] = clean(entry.get(name), MAX_TEXT)
        for name in ("since", "time", "checked"):
            if type(value := entry.get(name)) is int and 0 <= value < 1 << 35:
                fields[name] = value
        return Report(**fields)


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The outside copy as the ledger shows it. `reports` has the entries by the name of their machine."""

    now: float
    reports: Mapping[str, Report]
    newest: Record | None = None
    is_catching_up: bool = False

    @property
    def best(self) -> Report | None:
        """The report with the newest copy."""
        return max(self.reports.values(), key=lambda each: (each.time, each.since), default=None)

    @property
    def is_late(self) -> bool:
        """True if the copy lacks the last two scheduled backups. Missing backups have a finding of their own."""
        best = self.best
        if best is None or self.newest is None or self.is_catching_up or best.backup == self.newest.id:
            return False
        return self.now - (best.time or best.since) > 2 * self.newest.interval + SLACK

    def summary(self) -> str:
        """Return the age and the place of the copy, or "" if none is set up."""
        if (best := self.best) is None:
            return ""
        if not best.time:
            return f"none yet in {best.destination}"
        late = " (late)" if self.is_late else ""
        return f"{format_age(self.now - best.time)}{late} in {best.destination}"

    def findings(self) -> Iterator[Finding]:
        """Yield a finding for each failure and damage, and for a copy that is late without a known reason."""
        best = self.best
        for name, each in self.reports.items():
            if each.error:
                is_urgent = self.is_late or not (best and best.time)
                yield Finding(
                    CHECK,
                    Severity.WRONG if is_urgent else Severity.NOTE,
                    f"{name} cannot copy the backups to {each.destination}: {each.error}",
                    Remedy(f"fix the cause; {name} keeps trying. To change the access key or the place: ", _SET_UP),
                    code="backup-offsite-failing",
                    subject=name,
                )
            if each.damaged:
                yield Finding(
                    CHECK,
                    Severity.WRONG,
                    f"the copy in {each.destination} is damaged: {each.damaged}",
                    Remedy("check that storage, and who can write to it. Then run: ", Command("kairos backup create")),
                    code="backup-offsite-damaged",
                    subject=name,
                )
        if self.is_late and not any(each.error for each in self.reports.values()):
            names = ", ".join(self.reports)
            remedy = Remedy(f"check that {names} is online, and how fast it can upload: ", Command("kairos status"))
            message = f"the copy outside the cluster is late: {self.summary()}"
            yield Finding(CHECK, Severity.WRONG, message, remedy, code="backup-offsite-late")


NO_COPY = Finding(
    CHECK,
    Severity.NOTE,
    "all backups are at one site, so a fire or a theft would take them too",
    Remedy("keep a copy in an S3 bucket or a directory. See: ", Command("kairos backup mirror --help")),
    code="backup-offsite-none",
)


def setup_id(destination: str, cluster_file: str) -> str:
    """Return a name for one run of `kairos backup mirror`, which encrypts the cluster's file anew each time."""
    return hashlib.sha256(f"{destination} {cluster_file}".encode()).hexdigest()[:16]


def read_reports(host: JobHost) -> dict[str, Report]:
    """Return the entries by the name of their machine. If masters have any, a worker cannot contradict them."""
    entries = host.published(TOPIC)
    if not entries:
        return {}
    masters = host.cluster.masters if host.cluster else frozenset()
    members = [each for each in host.members() if each.peer in entries]
    members = [each for each in members if each.peer in masters] or members
    reports: dict[str, Report] = {}
    for each in sorted(members, key=lambda each: not each.alive)[:MAX_REPORTS]:
        report = Report.from_json(entries[each.peer])
        if not each.alive:  # its errors are outdated, and it cannot withdraw them
            report = Report.from_json({**entries[each.peer], "error": "", "damaged": ""})
        reports.setdefault(safe_name(each.name, each.peer), report)
    return reports


def read_state(backups: Backups) -> State:
    """Return the state of the outside copy, from the ledger alone."""
    host = backups.host
    backups.announcements.update()
    return State(
        now=time.time() + host.clock_offset,
        reports=read_reports(host),
        newest=backups.announcements.best(),
        is_catching_up=host.is_catching_up,
    )


def offsite_findings(backups: Backups) -> list[Finding]:
    """Return the findings about the outside copy. Without one, a master notes that all backups are at one site."""
    host = backups.host
    state = read_state(backups)
    if state.reports:
        return list(state.findings())
    if not (backups.settings.enable and backups.announcements.is_master(host.me.peer)) or has_mirror(host):
        return []
    is_established = any(state.now - each.time > FIRST_NOTE for each in backups.catalogue.records())
    sites = {each.site for each in host.members() if each.role is not Role.NONE}
    return [NO_COPY] if is_established and len(sites) < 2 else []


def choose_writer(candidates: Sequence[PeerId], entries: Mapping[PeerId, Mapping[str, Any]]) -> PeerId | None:
    """Return the one machine that writes the copy: of those that have the newest settings, the first."""
    reports = {peer: Report.from_json(entries[peer]) for peer in candidates if peer in entries}
    if not reports:
        return None
    setup = max(reports.values(), key=lambda each: (each.since, each.setup)).setup
    return min(peer for peer, each in reports.items() if each.setup == setup)
