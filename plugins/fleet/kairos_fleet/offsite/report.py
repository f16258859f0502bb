"""The ledger topic `fleet-offsite`, in which the machines with `p2p.offsite` say how current the outside copy is."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from kairos_core import Finding, JobHost, Metric, PeerId, Role, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Cause, Command, FindingKind, Remedy
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.mirror import has_mirror
from kairos_fleet.backup.record import Record
from kairos_fleet.definition.copies import MIRROR, SETTINGS, ExpectedCopy
from kairos_fleet.offsite.advice import how_to_continue, how_to_end, title_of
from kairos_fleet.offsite.expectation import TOPIC, has_online_writer, is_ended, reported_copies
from kairos_sdk.offsite_settings import SECTION
from kairos_sdk.text import clean, format_age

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
        results = [each for each in entries if "oldest" in each]
        if not results:
            return Volumes(is_complete=not entries)
        last = max(results, key=lambda each: _recency(_time(each.get("complete")), now))
        return Volumes(oldest=_time(last["oldest"]), is_complete=not last.get("lacking"))


def _time(value: object) -> int:
    return value if type(value) is int and 0 <= value < 1 << 35 else 0


def _recency(when: int, now: float) -> tuple[bool, int]:
    """Return a key that sorts times. One from a clock that was ahead must not hide those since."""
    return 0 < when <= now + SLACK, when


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The outside copy as the ledger shows it. `reports` has the entries by the name of their machine.

    `writers` has a copy for each machine that reports one or should. Of the `abandoned` ones, no machine reports.
    """

    now: float
    reports: Mapping[str, Report]
    newest: Record | None = None
    offline: Collection[str] = ()
    is_catching_up: bool = False
    volumes: Volumes = field(default_factory=Volumes)
    writers: Sequence[ExpectedCopy] = ()
    abandoned: Sequence[ExpectedCopy] = ()

    @property
    def best(self) -> Report | None:
        """The report with the newest copy."""
        return max(self.reports.values(), key=lambda each: (_recency(each.time, self.now), each.since), default=None)

    @property
    def _unwritten(self) -> ExpectedCopy | None:
        return next((each for each in self.abandoned if each.setting == SECTION), None)

    @property
    def is_late(self) -> bool:
        """True if the copy lacks the last two scheduled backups. Missing backups have a finding of their own."""
        best = self.best
        if best is None:
            return self._unwritten is not None
        if self.newest is None or self.is_catching_up or best.backup == self.newest.id:
            return False
        copied = best.time or best.since
        if copied > max(self.now, self.newest.time) + SLACK:  # its clock was ahead, so the age is unknown
            return bool(best.error)
        return self.now - copied > 2 * self.newest.interval + SLACK

    def summary(self) -> str:
        """Return the age of the copy's oldest part, and its place, or "" if none is set up."""
        if (best := self.best) is None:
            copy = self._unwritten
            return f"late in {copy.destination}: no machine writes it, because {_absence(copy)}" if copy else ""
        if (age := self._age()) is None:
            return f"none yet in {best.destination}"
        late = " (late)" if self.is_late else ""
        gap = "" if self.volumes.is_complete else ", but it still lacks volumes"
        return f"{format_age(age)}{late} in {best.destination}{gap}"

    def to_json(self) -> dict[str, Any]:
        """Return the state for the API. Values are null until the copy has a backup."""
        best = self.best or Report(destination=self._unwritten.destination if self._unwritten else "")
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
            "writers": [asdict(each) for each in self.writers],
        }

    def metrics(self) -> Sequence[Metric]:
        """Return the Prometheus gauges, or none if no copy is set up."""
        if not (self.reports or self.abandoned):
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
        yield from map(_no_writer, self.abandoned)
        if self.reports and self.is_late and not any(each.error for each in self.reports.values()):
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


def _absence(copy: ExpectedCopy) -> str:
    if not copy.peer:
        return "the machines that should are offline"
    return f"{copy.name} is offline, or is no longer {'a master' if copy.is_bucket else 'in the cluster'}"


def _no_writer(copy: ExpectedCopy) -> Finding:
    message = f"no machine writes {title_of(copy)}, because {_absence(copy)}"
    remedy = Remedy(
        f"start {copy.name or 'them'}, if you can. Otherwise, to give the copy up, run `",
        how_to_end(copy),
        "`. To continue it, ",
        how_to_continue(copy),
    )
    # The code stays the same when the writer's entry expires, so that no notification calls a late copy resolved.
    code = "backup-mirror-late" if copy.setting == MIRROR else "backup-offsite-late"
    return Finding(CHECK, Severity.WRONG, message, remedy, code=code)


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


def _is_outdated(report: Mapping[str, Any], peer: PeerId, expected: Sequence[ExpectedCopy] | None) -> bool:
    """Return True if the copy of an offline machine was turned off or moved, which it cannot report."""
    destination = clean(report.get("destination"), MAX_TEXT)
    return expected is not None and not any(
        each.setting == SECTION and each.destination == destination and (each.is_bucket or each.peer == str(peer))
        for each in expected
    )


def _read_reports(host: JobHost, expected: Sequence[ExpectedCopy] | None) -> tuple[dict[str, Report], set[str]]:
    """Return the entries by the name of their machine, and the names of those that are offline.

    If masters have any entries, a worker cannot contradict them.
    """
    reports: dict[str, Report] = {}
    offline: set[str] = set()
    if not (entries := host.cluster_entries(TOPIC)):
        return reports, offline
    masters = host.cluster.masters if host.cluster else frozenset()
    members = [each for each in host.cluster_members() if each.peer in entries]
    members = [each for each in members if each.alive or not _is_outdated(entries[each.peer], each.peer, expected)]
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


def _writers(host: JobHost, expected: Sequence[ExpectedCopy] | None) -> list[ExpectedCopy]:
    """Return the expected copies, and those of the other machines that report one."""
    writers = list(expected or ())
    known = {(each.setting, each.peer) for each in writers}
    for setting in SETTINGS:
        others = (each for each in reported_copies(host, setting) if (setting, each.peer) not in known)
        writers += [each for each in others if expected is None or host.is_online(PeerId.parse(each.peer))]
    return writers


def _abandoned(host: JobHost, expected: Sequence[ExpectedCopy], *, has_reports: bool) -> list[ExpectedCopy]:
    """Return the expected copies on which no machine reports, and for which none is about to."""
    is_reported = {SECTION: has_reports, MIRROR: bool(reported_copies(host, MIRROR))}
    unreported = (each for each in expected if not is_reported[each.setting])
    return [each for each in unreported if not (has_online_writer(host, each) or is_ended(host, each))]


def read_state(backups: Backups, expected: Sequence[ExpectedCopy] | None = None) -> State:
    """Return the state of the outside copy, from the ledger and from the copies that the definition expects."""
    host = backups.host
    backups.announcements.update()
    reports, offline = _read_reports(host, expected)
    # A bridge may start with each command, so it would never report a late copy.
    is_informed = host.is_bridge and bool(host.online_masters())
    state = State(
        now=time.time() + host.clock_offset,
        reports=reports,
        offline=offline,
        newest=backups.announcements.best(),
        is_catching_up=host.is_catching_up and not is_informed,
        writers=_writers(host, expected),
        abandoned=_abandoned(host, expected or (), has_reports=bool(reports)),
    )
    if state.best is None:
        return state
    writers = host.cluster_entries(TOPIC).keys()
    masters = writers & host.cluster.masters if host.cluster else ()
    entries = [entry for peer, entry in host.cluster_entries(VOLUMES_TOPIC).items() if peer in (masters or writers)]
    # An offline master may still have the entry of an earlier setup.
    entries = [each for each in entries if each.get("setup") == state.best.setup]
    return replace(state, volumes=Volumes.of(entries, state.now))


def offsite_findings(backups: Backups, expected: Sequence[ExpectedCopy] | None = None) -> list[Finding]:
    """Return the findings about the outside copy. Without one, note that all backups are at one site."""
    host = backups.host
    state = read_state(backups, expected)
    if state.reports or state.abandoned:
        return list(state.findings())
    if has_mirror(host):
        return []
    is_established = any(state.now - each > FIRST_NOTE for each in _times_of_backups(backups))
    sites = {each.site for each in host.cluster_members() if each.role is not Role.NONE}
    return [NO_COPY] if is_established and len(sites) < 2 else []


def _times_of_backups(backups: Backups) -> list[int]:
    """Return those that a master has, or on a bridge the oldest of each master. A worker gives no advice."""
    announcements = backups.announcements
    if backups.host.is_bridge:
        times = (entry.get("oldest") for entry in announcements.of_masters.values() if entry.get("interval"))
        return [each for each in times if isinstance(each, int)]
    if backups.settings.enable and announcements.is_master(backups.host.me.peer):
        return [each.time for each in backups.catalogue.records()]
    return []
