"""The expected state of the cluster. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from kairos_testing.lifecycle.stored_backups import StoredBackup
from kairos_testing.small_s3 import BUCKET

type KnownBackups = dict[tuple[str, str], dict[StoredBackup, frozenset[str]]]
"""By place and claim: each backup that was ever seen, the oldest first, with the stores that had it last."""


class Violation(Exception):
    """Kairos did not do what the operator expects."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mirror:
    """The place of the outside copy in the lab's bucket, and the secret that the masters use for it.

    A copy in a directory has no secret. Its place is below `share`, and only one machine writes it.
    """

    prefix: str
    secret_key: str
    share: Path | None = None
    writer: str = ""  # the id of that machine's disk

    @property
    def url(self) -> str:
        return f"{self.share}/{self.prefix}" if self.share else f"s3://{BUCKET}/{self.prefix}"

    def lacks_writer(self, disks: Iterable[str]) -> bool:
        """Return True for a copy in a directory whose machine has none of these disks."""
        return self.share is not None and self.writer not in disks


@dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """The version of Kubernetes, the applied settings, and the settings of the outside copy."""

    version: str
    master_pods: int | None = None
    worker_pods: int | None = None
    mirror: Mirror | None = None
    has_manifest: bool = False

    def max_pods(self, *, is_master: bool) -> int | None:
        return self.master_pods if is_master else self.worker_pods


@dataclass(frozen=True, slots=True, kw_only=True)
class Retention:
    """Two numbers of `p2p.retention`. It is no part of the definition, because no restore may take it back."""

    hourly: int = 24
    daily: int = 7


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """All that a backup brings back.

    `cordons` has the id of the disk that each cordoned Node had. The `deployed` objects come from a manifest.
    """

    definition: Definition
    objects: frozenset[str] = frozenset()
    deployed: frozenset[str] = frozenset()
    colleagues: frozenset[str] = frozenset()
    cordons: Mapping[str, str] = field(default_factory=dict)
    claims: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """A backup that the operator took and downloaded."""

    id: str
    file: Path
    contents: Contents


@dataclass(slots=True, kw_only=True)
class Volume:
    """The last backup of a claim's data, which is a growing number. `disk` is the id of the disk that had it."""

    export: Path
    exported: str = ""  # the id of the last backup in `export`
    exported_number: int = 0
    backup: str = ""
    time: int = 0  # of `backup`
    saved: int = 0
    disk: str = ""
    scheduled: frozenset[str] = frozenset()  # the ids of later backups, which Kairos has taken by itself

    @property
    def good_backups(self) -> frozenset[str]:
        """The ids of the backups that are known to have the number `saved`, or a later one."""
        return self.scheduled | {self.backup}


@dataclass(slots=True, kw_only=True)
class Image:
    """The last push of a tag. `holders` are the ids of disks."""

    archive: Path
    digest: str
    holders: frozenset[str] = frozenset()


def data_file(claim: str) -> Path:
    """Return the file that has a claim's number, on the claim's machine."""
    return Path("/var/lib/data", claim.partition("/")[2], "number")


@dataclass(frozen=True, slots=True, kw_only=True)
class Halt:
    """A rollout that has halted, and the machines on which it has failed."""

    id: str
    failed: frozenset[str]


@dataclass(slots=True, kw_only=True)
class Database:
    """The file that the fake k3s uses as an external database, and the operator's last dump of it."""

    file: Path
    dump: bytes = b""


@dataclass(slots=True, kw_only=True)
class Model:
    """The expected state. Steps change it when a command has succeeded."""

    contents: Contents
    has_shared_settings: bool
    database: Database | None = None
    uid: str = ""
    root_certificate: str = ""  # the first one that `kairos https certificate` has printed
    build: str = ""  # of Kairos, if the agents are services that run an archive
    sent: set[str] = field(default_factory=set)  # the versions of Kubernetes whose files an upgrade has sent
    backups: list[Backup] = field(default_factory=list)
    retention: Retention = Retention()
    known_backups: KnownBackups = field(default_factory=dict)
    checked_outputs: int = 0  # the number of the commands that had ended at the last check
    volumes: dict[str, Volume] = field(default_factory=dict)  # by claim; a restore of the cluster keeps their data
    images: dict[str, Image] = field(default_factory=dict)  # by tag; a restore of the cluster keeps them
    revoked_colleagues: set[str] = field(default_factory=set)  # the ledger keeps them revoked after a restore
    undoable: dict[str, Contents] = field(default_factory=dict)  # by kind of rollout: the contents before the last one
    recent: set[Definition] = field(default_factory=set)  # those that were in force since the last check
    replaced: set[str] = field(default_factory=set)  # the machines that have taken over from a namesake
    kept_nodes: dict[str, str] = field(default_factory=dict)  # machines by Node, where `node replace` kept a suffix
    has_rival_copy: bool = False  # an old cluster has written after its rebuild, so a restore must name its backup
    left_with: dict[str, Definition] = field(default_factory=dict)  # by machine: the one when its absence began
    departures: dict[str, float] = field(default_factory=dict)  # by machine: the monotonic time of its `kairos leave`
    is_just_restored: bool = False  # since the last check
    halt: Halt | None = None
    tolerates_halt: bool = False  # the operator knows of it, and does something else first
    may_need_repair: bool = False  # the operator has left machines different, so the status may ask for a command

    @property
    def definition(self) -> Definition:
        return self.contents.definition

    def define(self, definition: Definition) -> None:
        """Record that a rollout has completed."""
        self.recent.add(self.definition)
        self.contents = replace(self.contents, definition=definition)

    def version_after(self, backup: Backup) -> str:
        """Return the version of Kubernetes that the restore of a backup leads to."""
        return (self.definition if self.database else backup.contents.definition).version

    def restore(self, contents: Contents, *, with_dump: bool = False) -> None:
        """Record that a backup was restored. With an external database, the objects and the version stay."""
        if self.database and not with_dump:
            definition = replace(contents.definition, version=self.definition.version)
            contents = replace(self.contents, definition=definition)
        self.recent.add(self.definition)
        self.contents = replace(contents, colleagues=contents.colleagues - self.revoked_colleagues)
        self.undoable.clear()
        self.is_just_restored = True
