"""Writes and reads this plugin's part of the copy outside the cluster.

cluster-UID/datastore/TIME-ID.age   a backup, as `kairos backup download` saves it
cluster-UID/kairos-ID.yaml.age      the cluster's file
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

from kairos_fleet.backup.record import Break, Record
from kairos_fleet.offsite.cluster_file import split_cluster_file
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.index import Index, IndexKey, cluster_directory, delete_old_indexes, read_index, write_index
from kairos_sdk.offsite.retention import CopyRetention, retained
from kairos_sdk.offsite.store import Store, StoredFile
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import RetentionSettings

KIND = "datastore"

RECENT = 3
"""The newest backups that are kept. If an index is damaged, the two before it still name a backup that exists."""

RECENT_WITH_KEEP_ALL = 100
"""The same with `keep_all`, where only the index forgets a backup. Every index stays, so each must be small."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A backup in an index. `term` changes with each restore, each change of the masters, and the operator key."""

    id: str
    file: str
    time: int
    scope: str
    version: str
    term: str
    serial: int = 0
    is_external: bool = False  # as in `Snapshot`; a stored index may lack it
    listed_in: str = ""  # as in `Record`
    before_break: int = 0  # the serial of `Record.data_break`

    @property
    def release(self) -> str:
        """The `version` without the commit of k3s, which a stored index may have after it."""
        return self.version.partition(" (")[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of adding a backup."""

    newest: Entry
    """The backup that a restore would choose."""
    expired: Collection[str] = ()
    lost: Sequence[str] = ()
    """The files of the previous index that the store lacks."""
    is_first: bool = False
    """True if there was no valid index."""
    serials: Collection[int] = ()
    """Those of the backups that the copy keeps. Empty if a later backup has superseded this one."""
    earlier: Sequence[Entry] = ()
    """The backups that the copy had before."""


def entries_of(index: Index | None) -> list[Entry]:
    """Return the backups of an index, newest first. Raises OperationError."""
    if index is None:
        return []
    try:
        found = [_read_entry(each) for each in index.content["backups"]]
    except KeyError, TypeError:
        raise OperationError("the index of the copy has an unknown format. Upgrade Kairos on this machine") from None
    return [each for each in found if each.file in index.files]


def _read_entry(content: Mapping[str, Any]) -> Entry:
    values = {"is_external": False, "listed_in": "", "before_break": 0, **content}
    return Entry(**{key.name: values[key.name] for key in fields(Entry)})


def kept_entries(newest_first: Sequence[Entry], recent: int, retention: RetentionSettings) -> list[Entry]:
    """Return the backups to keep. They include the last before an upgrade and before a restore, to undo either.

    The backups after a break make none from before it expire.
    """
    serial = newest_first[0].before_break
    before = [each for each in newest_first[1:] if serial and each.serial <= serial]
    after = [each for each in newest_first if each not in before]
    kept = {*_kept(before, recent, retention), *_kept(after, recent, retention)}
    return [each for each in newest_first if each in kept]


def _kept(newest_first: Sequence[Entry], recent: int, retention: RetentionSettings) -> set[Entry]:
    if not newest_first:
        return set()
    newest = newest_first[0]
    kept = {*newest_first[:recent], *retained(newest_first, lambda each: each.time, retention)}
    kept.update([each for each in newest_first if each.release != newest.release][:1])
    kept.update([each for each in newest_first if each.term != newest.term][:1])
    return kept


def possible_breaks(entries: Sequence[Entry]) -> dict[str, list[Break]]:
    """Return the value for `Holdings.outside`."""
    found: dict[str, list[Break]] = {}
    for each in entries:
        data_break = Break(id=each.id, serial=each.serial, time=each.time, is_outside=True)
        found.setdefault(each.listed_in, []).append(data_break)
    return found


def is_superseded(entry: Entry, newest: Entry, unix_now: float) -> bool:
    """Return True if the copy has a later backup, which a master that was off or cut off does not know yet.

    A serial is at least the time of its backup. One from a clock that was ahead must not stop the copy.
    """
    return entry.serial < newest.serial <= unix_now


class Copy:
    """A copy as its writer sees it. `cluster_uid` is the result of `claim_copy`. All methods raise KairosError.

    It keeps what its index has kept, unless this machine `once_had` those settings. An old disk, or a cluster that was
    rebuilt from an old backup, has lower ones although the user has not lowered them.
    """

    def __init__(
        self,
        store: Store,
        settings: OffsiteSettings,
        cluster_uid: str,
        retention: RetentionSettings,
        once_had: CopyRetention | None = None,
    ) -> None:
        self._store = store
        self.retention = CopyRetention(retention, settings.keep_all)
        """The settings that count. `add` may raise them."""
        self._once_had = once_had
        self._settings = settings
        self._uid = cluster_uid
        self._key = IndexKey.from_settings(settings)
        self._directory = cluster_directory(cluster_uid)

    async def add(self, record: Record, fetch: Callable[[], Awaitable[Path]], unix_now: float) -> Outcome:
        """Upload a backup and the cluster's file unless they are there, and then write the index."""
        search = await read_index(self._store, self._uid, KIND, self._key)
        previous = search.index
        stored = previous.content.get("retention") if previous else None
        self.retention = self.retention.at_least(stored, once_had=self._once_had)
        entry = self._entry(record)
        known = entries_of(previous)
        if known and is_superseded(entry, known[0], unix_now):
            return Outcome(newest=known[0], earlier=known)
        files = dict(previous.files) if previous else {}
        files[entry.file] = StoredFile(record.blob.size, record.blob.digest)
        present = await self._store.files(f"{self._directory}/{KIND}")
        if not (entry.file in present and await self._store.verify(entry.file, files[entry.file])):
            await self._store.put(entry.file, await fetch(), sha256=record.blob.digest)

        earlier = [each for each in known if each.file != entry.file]
        # A lost file must not take the place of a backup that still exists. A listing may be outdated, so ask again.
        unlisted = [each.file for each in earlier if each.file not in present]
        lost = [name for name in unlisted if not await self._store.verify(name, files[name])]
        recent = RECENT_WITH_KEEP_ALL if self.retention.keep_all else RECENT
        existing = [entry, *(each for each in earlier if each.file not in lost)]
        kept = kept_entries(existing, recent, self.retention.counts)

        content: dict[str, object] = {"backups": [asdict(each) for each in kept], "retention": self.retention.to_json()}
        named = {each.file: files[each.file] for each in kept}
        if self._settings.cluster_file:
            data, signature = split_cluster_file(self._settings.cluster_file.get_secret_value())
            name, stored = await self._add_cluster_file(data)
            named[name] = stored
            content["cluster_file"] = {"file": name, "signature": signature.hex()}
        if previous is None or search.refused or previous.content != content:
            index = Index(cluster_uid=self._uid, kind=KIND, time=unix_now, files=named, content=content)
            await write_index(self._store, index, self._key, previous)

        leftovers = () if search.refused else _between(present, [each.file for each in kept])
        expired = {*files, *leftovers} - {*named, *lost}
        serials = [each.serial for each in kept]
        return Outcome(
            newest=entry, expired=expired, lost=lost, is_first=previous is None, serials=serials, earlier=known
        )

    async def delete(self, expired: Collection[str]) -> None:
        """Delete expired files, and old indexes, unless the settings forbid it."""
        if self.retention.keep_all:
            return
        for name in sorted(expired):
            await self._store.delete(name)
        if index := (await read_index(self._store, self._uid, KIND, self._key)).index:
            await delete_old_indexes(self._store, index)

    async def check(self, choose: Callable[[Sequence[str]], str]) -> str:
        """Download the index and one of its files. Return what is wrong with them, or ""."""
        search = await read_index(self._store, self._uid, KIND, self._key)
        if search.refused:
            return search.explain_limit() or f"the index {search.refused[0]} is not valid, and should be deleted"
        if search.index is None:
            return "its index is missing"
        name = choose(sorted(search.index.files))
        if await self._store.verify(name, search.index.files[name]):
            return ""
        return f"{name} is missing or does not match its hash"

    def _entry(self, record: Record) -> Entry:
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(record.time))
        return Entry(
            id=record.id,
            file=f"{self._directory}/{KIND}/{stamp}-{record.id}.age",
            time=record.time,
            scope=record.scope,
            version=record.snapshot.version,
            term=f"{record.generation}-{record.master.short}-{record.recipient.short}",
            serial=record.serial,
            is_external=record.snapshot.is_external,
            listed_in=record.listed_in,
            before_break=record.data_break.serial if record.data_break else 0,
        )

    async def _add_cluster_file(self, data: bytes) -> tuple[str, StoredFile]:
        stored = StoredFile(len(data), hashlib.sha256(data).hexdigest())
        name = f"{self._directory}/kairos-{stored.sha256[:8]}.yaml.age"
        if not await self._store.verify(name, stored):
            await self._store.write(name, data)
        return name, stored


def _between(present: Collection[str], kept: Sequence[str]) -> list[str]:
    """Return the backups that interrupted runs may have left.

    An earlier file may belong to an index with another key, and a later one to another master that is still writing.
    """
    return [name for name in present if name.endswith(".age") and min(kept) < name < kept[0]]
