"""Takes one backup of a volume: a first pass while the pods run, and a second one while they are frozen."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import re
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core import KairosError, Member, PeerId, seal_for
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.trees import delete_tree
from kairos_volumes.backup.breaks import Contents, break_between
from kairos_volumes.backup.copies import COPIES, Copies, other_machines, rank_holders
from kairos_volumes.backup.disks import directory_id, left_out_mounts, require_disk
from kairos_volumes.backup.group import Group, Moment
from kairos_volumes.backup.history import History
from kairos_volumes.pods import touch_mapped_files, writers
from kairos_volumes.record import PASSWORD_CONTEXT, Record, format_files
from kairos_volumes.restic.repository import Repository, open_repository
from kairos_volumes.restore.directories import OWN_NAMES
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.volume import MISSING_FILES, Volume

logger = logging.getLogger(__name__)

PATIENCE = 2
"""Failed attempts after which a node stops waiting for the previous holders, and starts a new repository."""

TRY_IN_FULL = 24
"""Failed attempts after which a volume that was too large is sent again, because it may have shrunk: about a day."""

AUDIT_INTERVAL = 6 * 3600.0
"""Seconds between two checks that the holders really have the files. For each, they read up to 16 MB."""

PRUNE_GROWTH = 2
"""A repository is pruned when it has grown by this factor since it was last pruned, plus PRUNE_SLACK."""

PRUNE_SLACK = 32_000_000
"""Bytes of further growth, so that a small repository is not pruned again and again."""

MAX_INDEXES = 200
"""Index files above which a repository is pruned, whatever its size."""

BACKGROUND = 10
"""The nice value of restic while the pods run, so that they get the CPU first."""

URGENT = -10
"""The nice value of restic while the pods are frozen, so that the freeze is short."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How the claims of a group are backed up."""

    group: Group | None
    """None if the pods have stopped for a move. Then there is one pass, which reads every file."""
    group_id: str = ""
    """The common ID of those last backups."""
    order: str = ""
    has_dump: bool = False
    """True if the pods' backup commands have run, so there is no freeze."""
    missing: str = ""
    """Why the dump is missing, if a backup command has failed."""
    was_good: bool = False
    """True if the last backups of all claims are good, and from one moment."""
    other_paths: Sequence[str] = ()
    """The directories of this machine's volumes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reading:
    """The result of restic's passes. `summary` is that of the last one, and the other fields are as in a `Record`."""

    summary: Mapping[str, Any]
    live: str = ""
    frozen_ms: int = 0
    group: str = ""
    is_final: bool = True


async def take_backup(parts: SharedParts, volume: Volume, history: History, plan: Plan) -> bool:
    """Back up a volume, wait until other machines hold the backup, and update `history`. Raises KairosError.

    Return False if another claim of the group was not ready, and needs one more backup of this one.
    """
    if parts.host.operator is None:
        raise OperationError("backups are encrypted for the operator key, and this network has none")
    with disk_errors(f"read {volume.path}"):
        mount = await asyncio.to_thread(require_disk, volume, history.mount, is_ordered=bool(plan.order))
    async with open_repository(parts, history.work) as repository:
        tasks = asyncio.TaskGroup()
        copies = Copies(parts, repository, tasks, volume.uid)
        try:
            async with tasks:
                backup = _Backup(parts, volume, history, repository, copies)
                return await backup.take(parts.host.operator, plan, mount)
        except BaseException as error:
            await copies.abandon()
            if isinstance(error, ExceptionGroup):
                raise error.exceptions[0] from None
            raise


class _Backup:
    def __init__(
        self, parts: SharedParts, volume: Volume, history: History, repository: Repository, copies: Copies
    ) -> None:
        self._parts = parts
        self._volume = volume
        self._history = history
        self._repository = repository
        self._copies = copies
        self._directory = Path(volume.path).resolve()
        self._read_ms = 0
        repository.on_saved = copies.send

    async def take(self, operator: PeerId, plan: Plan, mount: str) -> bool:
        history = self._history
        copies = self._copies
        repository = self._repository
        previous = await self._continue(operator, may_audit=not plan.order)
        name = previous.repository if previous else secrets.token_hex(8)
        repository.password = self._parts.host.identity.secret("volume password", name.encode()).hex()
        candidates = self._candidates()
        if plan.order or history.failures % TRY_IN_FULL == 0:
            history.needed = 0
        history.has_found_no_holder = True
        await copies.choose(candidates, history.needed)
        history.has_found_no_holder = False
        repository.sources = [*copies.holders, *repository.sources]
        try:
            pruned = await (self._prune() if previous else self._create())
            reading = await self._read_files(plan)
            record = await self._record(reading, plan, operator, name)
            holders = await copies.finish(record, candidates)
        except KairosError:
            history.needed = 0 if copies.holders else copies.sent  # so that the next attempt fails early
            raise
        history.pruned = pruned or self._size()
        history.mount = mount
        await self._remember(record, holders)
        return reading.is_final

    async def _record(self, reading: _Reading, plan: Plan, operator: PeerId, repository: str) -> Record:
        history = self._history
        missing = reading.summary.get("unreadable") or plan.missing
        if mounts := await asyncio.to_thread(left_out_mounts, self._directory, plan.other_paths):
            missing = f"another file system is mounted at {mounts[0]}. Unmount it, or give it a claim of its own"
        password = self._repository.password.encode()
        now = int(time.time())
        record = Record(
            claim=self._volume.claim,
            uid=self._volume.uid,
            repository=repository,
            order=plan.order if reading.is_final else "",
            author=self._parts.me,
            machine=self._parts.name_of(self._parts.me)[:63],
            files=await self._save_list(),
            time=history.next_time(now),
            clock=now if history.next_time(now) > now else 0,
            size=reading.summary["total_bytes_processed"],
            recipient=operator,
            password=seal_for(operator, password, PASSWORD_CONTEXT, secrets.token_bytes(32)),
            live=_plain(MISSING_FILES + missing if missing else reading.live),
            frozen_ms=reading.frozen_ms,
            group=reading.group,
            read_ms=self._read_ms,
            missing=_plain(missing),
            has_dump=plan.has_dump,
            directory=await asyncio.to_thread(directory_id, self._directory),
            last_good=history.last_good,
            break_reason=history.break_reason,
            before_break=history.before_break,
            after_restore=history.restore_id,
        )
        if history.contents and not missing and not history.break_reason:
            reason = break_between(history.contents, Contents.of(record))
            before = history.last_good or history.contents.id
            record = replace(record, break_reason=reason, before_break=before if reason else "")
        return record.sign(self._parts.host.identity)

    async def _remember(self, record: Record, holders: list[PeerId]) -> None:
        history = self._history
        history.last = record
        history.is_new = False
        history.is_restored = False
        history.holders = holders
        history.needed = 0
        history.break_reason = record.break_reason
        history.before_break = record.before_break
        if not record.missing:
            history.contents = Contents.of(record)
            history.complete_time = min(record.date, int(time.time()))  # the clock may have gone back
        has_all_copies = len(holders) >= min(len(self._others()), COPIES)
        history.error = "" if has_all_copies else self._copies.explain() or "Only one other machine is online"
        await asyncio.to_thread(history.save)

    async def _continue(self, operator: PeerId, *, may_audit: bool) -> Record | None:
        """Load the last backup, unless it is lost or was made for another key. The holders repair their copies."""
        history = self._history
        host = self._parts.host
        last = self._history.last
        if last is None or (last.author, last.recipient) != (self._parts.me, operator):
            return None
        known = [peer for peer in history.holders if peer == self._parts.me or host.is_member(peer)]
        online = [peer for peer in known if host.is_online(peer)]
        if sources := await self._copies.confirm(last, online, online):
            self._repository.sources = sources
            try:
                await self._repository.load(last)
            except KairosError as error:
                self._copies.problems |= dict.fromkeys(sources, str(error))
                self._repository.sources = ()
        is_due = history.audited is None or time.monotonic() - history.audited >= AUDIT_INTERVAL
        if self._repository.sources and may_audit and is_due:
            self._repository.sources = await self._copies.audit(sources)
            history.audited = time.monotonic()
            history.avoided = (history.avoided - set(sources)) | (set(sources) - set(self._repository.sources))
        if self._repository.sources:
            return last
        if known and history.failures < PATIENCE:
            raise OperationError(f"no holder of the last backup answers. {self._copies.explain()}".strip(" ."))
        self._copies.problems.clear()  # a machine that has lost files can still hold a new repository
        return None

    def _others(self) -> list[Member]:
        return other_machines(self._parts.host.me, self._parts.host.members())

    def _candidates(self) -> list[PeerId]:
        """Rank the holders. A machine that is alone in its cluster holds its own backups."""
        host = self._parts.host
        history = self._history
        if not (members := self._others()):
            return [self._parts.me]
        able = [each for each in members if each.peer not in self._copies.problems]
        trusted = rank_holders(host.me, (each for each in able if each.peer not in history.avoided), history.holders)
        return list(dict.fromkeys((*trusted, *rank_holders(host.me, able, history.holders))))

    async def _create(self) -> int:
        self._repository.files = {}
        await asyncio.to_thread(delete_tree, self._history.work / "cache", ignore_errors=True)
        await self._repository.restic(self._directory, "init")
        return 0

    async def _prune(self) -> int:
        """Drop the data that the last snapshot does not need, if there is much. Return the size after the last time."""
        files = dict(self._repository.files)
        pruned = self._history.pruned
        indexes = sum(path.startswith("index/") for path in files)
        if self._size() <= PRUNE_GROWTH * pruned + PRUNE_SLACK and indexes <= MAX_INDEXES:
            return pruned
        try:
            await self._repository.restic(self._directory, "prune", "--max-unused=20%", nice=BACKGROUND)
        except OperationError as error:  # a new backup matters more
            logger.warning("cannot prune the backups of the volume %s: %s", self._volume.claim, error)
            self._repository.files = files
        return self._size()

    async def _read_files(self, plan: Plan) -> _Reading:
        if plan.group is None:  # a write through mmap may have changed no timestamp
            summary = await self._snapshot("--force", nice=0)
            has_pod = await asyncio.to_thread(writers, self._directory)
            live = "a pod has started during the backup" if has_pod else ""
            return _Reading(summary=summary, live=live, group=plan.group_id)
        summary = await self._snapshot(nice=BACKGROUND, may_skip=True)
        await self._copies.flush()
        moment = await plan.group.meet(self._volume.uid, is_unchanged=plan.was_good and _is_unchanged(summary))
        try:
            if plan.has_dump:
                reading = _Reading(summary=summary, live="its pod's backup command has run in place of the freeze")
            elif moment.is_unchanged:
                reading = _Reading(summary=summary)
            else:
                reading = await self._read_again(moment)
        finally:
            await moment.leave(self._volume.uid)
        await self._touch_mapped_files()  # so that the next backup reads them, even if their pod has stopped by then
        return replace(reading, group=moment.id, is_final=moment.is_final)

    async def _read_again(self, moment: Moment) -> _Reading:
        """Read the files that have changed since the first pass."""
        uid = self._volume.uid
        freeze = moment.freeze
        live = "the claim has the annotation kairos.io/backup=live"

        async def follow(method: str, path: str) -> None:
            """Handle a request of restic. It lists the index before it reads any file, and saves the snapshot last."""
            nonlocal live
            if (method, path) == ("GET", "index/"):
                await moment.begin_reading(uid)
            elif method == "POST" and path.startswith("snapshots/"):
                live = await freeze.check()
                await moment.end_reading(uid)

        if self._volume.mode == "live":
            await self._touch_mapped_files()
            summary = await self._snapshot(nice=BACKGROUND)
        else:
            self._repository.before = follow
            self._repository.on_saved = lambda path, blob: self._copies.send(path, blob, is_deferred=freeze.is_active)
            summary = await self._snapshot(nice=URGENT)
        was_quiet = await moment.was_quiet(uid, is_unchanged=_is_unchanged(summary))
        return _Reading(summary=summary, live="" if was_quiet else live, frozen_ms=round(freeze.seconds * 1000))

    async def _touch_mapped_files(self) -> None:
        await asyncio.to_thread(lambda: touch_mapped_files(writers(self._directory), self._directory))

    async def _snapshot(self, *more: str, nice: int, may_skip: bool = False) -> Mapping[str, Any]:
        """Take a snapshot, which replaces the previous one in the list.

        With `may_skip`, an identical one stays instead. The new record then names the same list of files as the last
        one, and is all that the holders have to write.
        """
        earlier = self._snapshots()
        options = ["--host=kairos", "--no-scan", *(f"--exclude=/data/{prefix}*" for prefix in OWN_NAMES)]
        options += more or [f"--parent={path[-64:]}" for path in earlier]
        if may_skip:
            options.append("--skip-if-unchanged")
        now = int(time.time())
        if (later := self._history.next_time(now)) > now:  # or `latest` in an export would be an older snapshot
            options.append(time.strftime("--time=%Y-%m-%d %H:%M:%S", time.gmtime(later)))
        self._read_ms = int(time.time() * 1000)
        summary = await self._repository.restic(self._directory, "backup", "/data", *options, nice=nice)
        if self._snapshots() != earlier:
            for path in earlier:
                del self._repository.files[path]
        return summary

    def _snapshots(self) -> list[str]:
        return [path for path in self._repository.files if path.startswith("snapshots/")]

    async def _save_list(self) -> Blob:
        content = format_files({path: blob for path, blob in self._repository.files.items() if path[:6] != "locks/"})
        blob = Blob(hashlib.sha256(content).hexdigest(), len(content))
        await asyncio.to_thread(self._repository.spool.store.path(blob).write_bytes, content)
        return blob

    def _size(self) -> int:
        return sum(blob.size for blob in self._repository.files.values())


def _is_unchanged(summary: Mapping[str, Any]) -> bool:
    return not any(
        summary.get(name) for name in ("files_new", "files_changed", "dirs_new", "dirs_changed", "unreadable")
    )


def _plain(text: str) -> str:
    """Cut a text, so that it has at most 200 bytes in a record. A pod chooses the names of the files in it."""
    return re.sub(r'[^ -~]|["\\]', "?", text)[:200]
