"""The ledger topic `fleet-offsite`, in which the machines with `p2p.offsite` say how current the outside copy is."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from kairos_core import Finding, JobHost, Metric, Role, Severity, safe_name
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.mirror import has_mirror
from kairos_fleet.backup.record import Record
from kairos_sdk.text import clean, format_age

TOPIC = "fleet-offsite"
CHECK = "outside copy"

VOLUMES_TOPIC = "volume-offsite"
"""The topic in which the plugin volumes reports on its part of the copy."""

MAX_TEXT = 400
"""Characters of each text in a machine's entry."""

MAX_REPORTS = 9
"""Entries that are read: as many as a cluster can have masters."""

SLACK = 1800
"""Seconds by which the copy may be later than two scheduled backups. An upload on a slow line takes that long."""

FIRST_NOTE = 86400
"""Seconds for which a new cluster has backups before the doctor suggests a copy outside it."""

_SET_UP = Command("kairos backup mirror")
_CHANGE = Command("kairos backup mirror DESTINATION")

_BACKUP_OFFSITE_DAMAGED = FindingKind("backup-offsite-damaged", cause=Cause.NONE)
_BACKUP_OFFSITE_FORMER_KEY = FindingKind("backup-offsite-former-key", cause=Cause.NONE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One machine's observations. Times are network time, and 0 means never.

    `kairos_sdk.offsite.writers` describes `setup`, `since` and `position`.
    """

    setup: str = ""
    since: int = 0
    position: int = 0
    destination: str = ""
    backup: str = ""
    """The ID of the newest backup that it has seen in the copy."""
    time: int = 0
    """When that backup was taken."""
    error: str = ""
    progress: str = ""
    """How far a long upload is."""
    undeleted: str = ""
    """Why expired files are still there."""
    checked: int = 0
    damaged: str = ""
    """The problem that the check at `checked` has found."""
    files: str = ""
    """A fingerprint of its own configuration files at `since`."""
    has_edited_files: bool = False
    has_former_key: bool = False
    """True if the operator key was replaced after the setup."""

    def to_json(self) -> dict[str, Any]:
        """Return the ledger entry."""
        return asdict(self)

    @staticmethod
    def from_json(entry: Mapping[str, Any]) -> Report:
        """Read a ledger entry. An invalid field gets its default."""
        fields: dict[str, Any] = {}
        for name in ("setup", "destination", "backup", "error", "progress", "undeleted", "damaged", "files"):
            fields[name] = clean(entry.get(name), MAX_TEXT)
        for name in ("since", "time", "checked"):
            fields[name] = _time(entry.get(name))
        if type(value := entry.get("position")) is int and abs(value) < 1 << 35:
            fields["position"] = value
        for name in ("has_edited_files", "has_former_key"):
            fields[name] = entry.get(name) is True
        return Report(**fields)


@dataclass(frozen=True, slots=True, kw_only=True)
class Volumes:
    """The volumes in the copy. `oldest` is the time of the one whose last copied backup is oldest, or 0."""

    oldest: int = 0
    is_complete: bool = True

    @staticmethod
    def of(entries: Sequence[Mapping[str, Any]], now: float) -> Volumes:
        """Read the writers' entries in `VOLUMES_TOPIC`. A cluster that copies no volumes has none."""
        results = [each for each in entries if each.keys() & {"oldest", "complete"}]
        if not results:
            return Volumes(is_complete=not entries)
        last = max(results, key=lambda each: _recency(_time(each.get("complete")), now))
        # Kairos 0.4.0 reports only the end of its last run, and the claims that have failed.
        oldest = _time(last.get("oldest", last.get("complete")))
        return Volumes(oldest=oldest, is_complete=not last.get("lacking", last.get("failed")))


def _time(value: object) -> int:
    return value if type(value) is int and 0 <= value < 1 << 35 else 0


def _recency(when: int, now: float) -> tuple[bool, int]:
    """Return a key that sorts times. One from a clock that was ahead must not hide those since."""
    return 0 < when <= now + SLACK, when


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The outside copy as the ledger shows it. `reports` has the entries by the name of their machine."""

    now: float
    reports: Mapping[str, Report]
    newest: Record | None = None
    offline: Collection[str] = ()
    is_catching_up: bool = False
    volumes: Volumes = field(default_factory=Volumes)

    @property
    def best(self) -> Report | None:
        """The report with the newest copy."""
        return max(self.reports.values(), key=lambda each: (_recency(each.time, self.now), each.since), default=None)

    @property
    def is_late(self) -> bool:
        """True if the copy lacks the last two scheduled backups. Missing backups have a finding of their own."""
        best = self.best
        if best is None or self.newest is None or self.is_catching_up or best.backup == self.newest.id:
            return False
        copied = best.time or best.since
        if copied > max(self.now, self.newest.time) + SLACK:  # its clock was ahead, so the age is unknown
            return bool(best.error)
        return self.now - copied > 2 * self.newest.interval + SLACK

    def summary(self) -> str:
        """Return the age of the copy's oldest part, and its place, or "" if none is set up."""
        if (best := self.best) is None:
            return ""
        if (age := self._age()) is None:
            return f"none yet in {best.destination}"
        late = " (late)" if self.is_late else ""
        gap = "" if self.volumes.is_complete else ", but it still lacks volumes"
        return f"{format_age(age)}{late} in {best.destination}{gap}"

    def to_json(self) -> dict[str, Any]:
        """Return the state for the API. Values are null until the copy has a backup."""
        best = self.best or Report()
        machines = {
            name: {**each.to_json(), "is_online": name not in self.offline} for name, each in self.reports.items()
        }
        return {
            "summary": self.summary(),
            "destination": best.destination or None,
            "backup": best.backup or None,
            "time": best.time or None,
            "age_seconds": self._age(),
            "is_late": self.is_late,
            "is_complete": bool(best.time) and self.volumes.is_complete,
            "machines": machines,
        }

    def metrics(self) -> Sequence[Metric]:
        """Return the Prometheus gauges, or none if no copy is set up."""
        if not self.reports:
            return ()
        wrong = sum(each.verdict is Severity.WRONG for each in self.findings())
        metrics = [Metric("backup_offsite_problems", "Serious findings about the outside copy of the backups", wrong)]
        if (age := self._age()) is not None:
            metrics.append(Metric("backup_offsite_age_seconds", "Age of the oldest part of the outside copy", age))
        return metrics

    def _age(self) -> int | None:
        best = self.best
        if best is None or not best.time:
            return None
        return max(0, int(self.now - min(best.time, self.volumes.oldest or best.time)))

    def findings(self) -> Iterator[Finding]:
        """Yield the problems that the machines report, and a finding for a copy that is late without a known reason."""
        is_urgent = self.is_late or self._age() is None
        for name, each in self.reports.items():
            yield from _problems(name, each, is_urgent=is_urgent)
        if self.is_late and not any(each.error for each in self.reports.values()):
            names = ", ".join(self.reports)
            remedy = Remedy(f"check that {names} is online, and how fast it can upload: ", Command("kairos status"))
            message = f"the copy outside the cluster is late: {self.summary()}"
            yield Finding(CHECK, Severity.WRONG, message, remedy, code="backup-offsite-late")
        if any(each.has_former_key for each in self.reports.values()):
            yield FORMER_KEY
        elif edited := [name for name, each in self.reports.items() if each.has_edited_files]:
            message = f"the outside copy has the cluster's file from before an edit on {', '.join(edited)}"
            remedy = Remedy("make the same edit in the file on your computer, if it applies there. Then run: ", _SET_UP)
            yield Finding(CHECK, Severity.NOTE, message, remedy, code="backup-offsite-old-file")


def _problems(name: str, report: Report, *, is_urgent: bool) -> Iterator[Finding]:
    place = report.destination
    if report.error:
        message = f"{name} cannot copy the backups to {place}: {report.error}"
        remedy = Remedy(f"fix the cause; {name} keeps trying. To change the access key or the place: ", _CHANGE)
        severity = Severity.WRONG if is_urgent else Severity.NOTE
        yield Finding(CHECK, severity, message, remedy, code="backup-offsite-failing", subject=name)
    if report.damaged:
        message = f"the copy in {place} is damaged: {report.damaged}"
        remedy = Remedy("check that storage, and who can write to it. Then run: ", _SET_UP)
        yield Finding(CHECK, Severity.WRONG, message, remedy, kind=_BACKUP_OFFSITE_DAMAGED, subject=name)
    if report.undeleted and not report.error:
        message = f"{name} cannot delete expired backups: {report.undeleted}"
        remedy = Remedy("allow it to delete, or run: ", Command("kairos backup mirror --keep-all"))
        yield Finding(CHECK, Severity.NOTE, message, remedy, code="backup-offsite-not-expired", subject=name)


FORMER_KEY = Finding(
    CHECK,
    Severity.WRONG,
    "the outside copy was set up with a former operator key, so the current recovery phrase cannot rebuild the cluster",
    Remedy(
        "only if the former key is lost, replace the applied settings: `",
        Command("kairos apply --reset"),
        "`, with a file of those that you still need. In any case, set up the copy again: ",
        _CHANGE,
    ),
    kind=_BACKUP_OFFSITE_FORMER_KEY,
)

NO_COPY = Finding(
    CHECK,
    Severity.NOTE,
    "all backups are at one site, so a fire or a theft would take them too",
    Remedy("keep a copy in an S3 bucket or a directory. See: ", Command("kairos backup mirror --help")),
    code="backup-offsite-none",
)


def _read_reports(host: JobHost) -> tuple[dict[str, Report], set[str]]:
    """Return the entries by the name of their machine, and the names of those that are offline.

    If masters have any entries, a worker cannot contradict them.
    """
    reports: dict[str, Report] = {}
    offline: set[str] = set()
    if not (entries := host.cluster_entries(TOPIC)):
        return reports, offline
    masters = host.cluster.masters if host.cluster else frozenset()
    members = [each for each in host.cluster_members() if each.peer in entries]
    members = [each for each in members if each.peer in masters] or members
    for each in sorted(members, key=lambda each: not each.alive)[:MAX_REPORTS]:
        name = safe_name(each.name, each.peer)
        if name in reports:
            continue
        report = Report.from_json(entries[each.peer])
        if not each.alive:  # its problems are outdated, and it cannot withdraw them
            report = replace(report, error="", damaged="", undeleted="", has_edited_files=False, has_former_key=False)
            offline.add(name)
        reports[name] = report
    return reports, offline


def read_state(backups: Backups) -> State:
    """Return the state of the outside copy, from the ledger alone."""
    host = backups.host
    backups.announcements.update()
    reports, offline = _read_reports(host)
    state = State(
        now=time.time() + host.clock_offset,
        reports=reports,
        offline=offline,
        newest=backups.announcements.best(),
        is_catching_up=host.is_catching_up,
    )
    if state.best is None:
        return state
    writers = host.cluster_entries(TOPIC).keys()
    masters = writers & host.cluster.masters if host.cluster else ()
    entries = [entry for peer, entry in host.cluster_entries(VOLUMES_TOPIC).items() if peer in (masters or writers)]
    # An offline master may still have the entry of an earlier setup.
    entries = [each for each in entries if each.get("setup") == state.best.setup]
    return replace(state, volumes=Volumes.of(entries, state.now))


def offsite_findings(backups: Backups) -> list[Finding]:
    """Return the findings about the outside copy. Without one, a master notes that all backups are at one site."""
    host = backups.host
    state = read_state(backups)
    if state.reports:
        return list(state.findings())
    if not (backups.settings.enable and backups.announcements.is_master(host.me.peer)) or has_mirror(host):
        return []
    is_established = any(state.now - each.time > FIRST_NOTE for each in backups.catalogue.records())
    sites = {each.site for each in host.cluster_members() if each.role is not Role.NONE}
    return [NO_COPY] if is_established and len(sites) < 2 else []
