"""Takes one backup of a volume: a first pass while the pods run, and a second one while they are frozen."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
import re
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core import KairosError, Member, PeerId
from kairos_core.crypto.seal import seal_for
from kairos_core.yaml.tree import printable
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors, is_outage
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.heavy_work import HeavyWork
from kairos_sdk.host.trees import delete_tree
from kairos_volumes.backup.breaks import Contents, break_between
from kairos_volumes.backup.copies import COPIES, Copies, other_machines, rank_holders
from kairos_volumes.backup.disks import directory_id, left_out_mounts, require_disk
from kairos_volumes.backup.earlier import find_holders
from kairos_volumes.backup.group import Group, Moment
from kairos_volumes.backup.history import History
from kairos_volumes.backup.own_copy import WAIT, OwnCopy, choose_own_copy
from kairos_volumes.backup.progress import BackupProgress, is_too_slow
from kairos_volumes.backup.resuming import resume
from kairos_volumes.backup.unfinished import Unfinished
from kairos_volumes.offline_holders import offline_holders
from kairos_volumes.pods import touch_mapped_files, writers
from kairos_volumes.record import PASSWORD_CONTEXT, Record, format_files
from kairos_volumes.restic.repository import Repository, open_repository
from kairos_volumes.restore.directories import OWN_NAMES
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.steps import OUTAGE_WHILE_STOPPED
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
    heavy_work: HeavyWork | None = None
    """Has reserved the memory for all claims."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reading:
    """The result of restic's passes. `summary` is that of the last one, and the other fields are as in a `Record`."""

    summary: Mapping[str, Any]
    live: str = ""
    frozen_ms: int = 0
    group: str = ""
    is_final: bool = True


async def take_backup(parts: SharedParts, volume: Volume, history: History, plan: Plan) -> bool:
    """Back up a volume, wait until its holders have the backup, and update `history`. Raises KairosError.

    Return False if another claim of the group was not ready, and needs one more backup of this one.
    """
    with disk_errors(f"read {printable(volume.path)}"):
        mount = await asyncio.to_thread(require_disk, volume, history.mount, is_ordered=bool(plan.order))
    failed: dict[PeerId, str] = {}
    while True:
        async with open_repository(parts, history.work) as repository:
            repository.heavy_work = plan.heavy_work or repository.heavy_work
            tasks = asyncio.TaskGroup()
            copies = Copies(parts, repository, tasks, volume.uid)
            backup = _Backup(parts, volume, history, repository, copies)
            try:
                async with tasks:
                    return await backup.take(parts.host.signing_key, plan, mount, failed)
            except ExceptionGroup as errors:
                await backup.clean_up(errors.exceptions[0])
                if not (copies.follower and set(copies.holders) <= copies.problems.keys()):
                    raise errors.exceptions[0] from None
                failed |= copies.problems  # the first holder has failed, and the second one takes its place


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
        self._unfinished = Unfinished(history.work, f"{parts.me}-{parts.host.signing_key}")
        self._has_begun = False
        repository.on_saved = self._send
        copies.on_arrival = self._unfinished.shorten
        copies.far = {each.peer for each in self._others() if not parts.host.me.is_near(each)}

    async def take(self, recipient: PeerId, plan: Plan, mount: str, failed: Mapping[PeerId, str]) -> bool:
        history = self._history
        copies = self._copies
        if plan.group is None:
            copies.max_outage = OUTAGE_WHILE_STOPPED
        own = self._own_copy(plan)
        may_wait = own is not OwnCopy.UNLESS_HELD
        previous = await self._continue(recipient, may_audit=not plan.order, may_wait=may_wait)
        copies.problems.update(failed)
        candidates = await self._choose_holders(plan, own)
        name = previous.repository if previous else await asyncio.to_thread(self._unfinished.new_repository)
        name = name or secrets.token_hex(8)
        progress = BackupProgress(copies, self._directory, previous.read_ms / 1000 if previous else 0)
        history.read_progress = progress.read
        try:
            pruned = await self._prepare(name, is_new=previous is None)
            reading = await self._read_files(plan, progress)
            record = await self._record(reading, plan, recipient, name)
            history.note_signed(record.time)
            with disk_errors(f"write to {history.work}"):
                await finish_in_thread(history.save)
            holders = await copies.finish(record, candidates)
        finally:
            history.read_progress = None
            progress.close()
        await asyncio.to_thread(self._unfinished.discard)
        history.pruned = pruned or self._size()
        history.mount = mount
        if previous:
            self._judge_line(holders[0], record.time - previous.time)
        await self._remember(record, holders)
        return reading.is_final

    async def clean_up(self, error: Exception) -> None:
        """Handle a failure. After an outage the files stay for the next attempt, as they do after a cancellation."""
        copies = self._copies
        if self._history.unheld_since is None and set(copies.holders) <= copies.problems.keys():
            self._history.unheld_since = time.monotonic()
        if not self._has_begun:
            return
        if copies.has_had_outage or is_outage(error):
            self._history.has_found_no_holder = True  # so that the holder's return starts the next attempt
            return
        self._history.needed = 0 if copies.holders else copies.sent  # so that the next attempt fails early
        await asyncio.to_thread(self._unfinished.discard)
        await copies.abandon()

    def _own_copy(self, plan: Plan) -> OwnCopy:
        others = self._others()
        if not others:
            return OwnCopy.YES
        if not self._parts.settings.hold:
            return OwnCopy.NO
        wait = min(WAIT, self._parts.settings.interval)
        if plan.group is None:  # a move needs another machine anyway, and its pods would wait for a full backup
            wait = math.inf
        elif plan.order and not any(each.alive for each in others):
            wait = 0
        return choose_own_copy(self._history, self._parts.me, wait=wait, now=time.monotonic(), unix_now=time.time())

    async def _choose_holders(self, plan: Plan, own: OwnCopy) -> list[PeerId]:
        """Choose the holders, and return all other machines that could be one."""
        history = self._history
        candidates = self._candidates()
        if plan.order or history.failures % TRY_IN_FULL == 0:
            history.needed = 0
        history.has_found_no_holder = True
        await self._copies.choose(candidates, history.needed, own)
        history.has_found_no_holder = False
        self._repository.sources = [*self._copies.holders, *self._repository.sources]
        return candidates

    async def _prepare(self, name: str, *, is_new: bool) -> int:
        """Make the repository ready for a snapshot. Return its size after it was last pruned, or 0 if it is new."""
        repository = self._repository
        repository.password = self._parts.host.identity.secret("volume password", name.encode()).hex()
        repository.max_outage = self._copies.max_outage
        if is_new:
            repository.files = {}
        self._has_begun = True
        if await resume(self._unfinished, name, repository, self._copies):  # a prune would delete those files
            return 0 if is_new else self._history.pruned
        return await (self._create() if is_new else self._prune())

    async def _send(self, path: str, blob: Blob, *, is_deferred: bool = False) -> None:
        self._unfinished.add(path, blob, self._repository.spool.store.path(blob))
        await self._copies.send(path, blob, is_deferred=is_deferred)

    def _judge_line(self, holder: PeerId, span: float) -> None:
        if is_too_slow(self._copies.delivery(holder).busy_seconds, span, self._parts.settings.interval):
            self._history.is_line_slow = True
        elif self._copies.follower is None:  # otherwise the second copy decides
            self._history.is_line_slow = False

    async def _record(self, reading: _Reading, plan: Plan, recipient: PeerId, repository: str) -> Record:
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
            recipient=recipient,
            password=seal_for(recipient, password, PASSWORD_CONTEXT, secrets.token_bytes(32)),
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
        history.follower = self._copies.follower
        history.needed = 0
        history.break_reason = record.break_reason
        history.before_break = record.before_break
        if not record.missing:
            history.contents = Contents.of(record)
            history.complete_time = min(record.date, int(time.time()))  # the clock may have gone back
        history.unheld_since = None
        if holders == [self._parts.me] and (self._others() or offline_holders(self._parts.host)):
            history.only_holder_time = time.time()
        history.error = self._why_copy_is_missing(holders)
        await finish_in_thread(history.save)

    def _why_copy_is_missing(self, holders: Sequence[PeerId]) -> str:
        """Return "" also if all other machines are offline. The master reports that, with their names."""
        elsewhere = set(holders) - {self._parts.me}
        if self._copies.follower is not None or len(elsewhere) >= min(len(self._others()), COPIES):
            return ""
        return self._copies.explain() or ("Only one other machine is online" if elsewhere else "")

    async def _continue(self, recipient: PeerId, *, may_audit: bool, may_wait: bool) -> Record | None:
        """Load the last backup, unless it is lost or was made for another key. The holders repair their copies."""
        history = self._history
        host = self._parts.host
        last = self._history.last
        if last is None or (last.author, last.recipient) != (self._parts.me, recipient):
            return None
        known = [peer for peer in history.holders if peer == self._parts.me or host.is_member(peer)]
        online = [peer for peer in known if host.is_online(peer)]
        if sources := await self._copies.confirm(last, online, online):
            self._repository.sources = sources
            try:
                await self._repository.load(last)
            except KairosError as error:
                if is_outage(error):
                    raise
                self._copies.problems |= dict.fromkeys(sources, str(error))
                self._repository.sources = ()
        is_due = history.audited is None or time.monotonic() - history.audited >= AUDIT_INTERVAL
        if self._repository.sources and may_audit and is_due:
            self._repository.sources = await self._copies.audit(sources)
            history.audited = time.monotonic()
            history.avoided = (history.avoided - set(sources)) | (set(sources) - set(self._repository.sources))
        if self._repository.sources:
            return last
        if known and may_wait and history.failures < PATIENCE and not await self._is_lost(last, known):
            raise OperationError(f"no holder of the last backup answers. {self._copies.explain()}".strip(" ."))
        # A machine that has lost files can still hold a new repository. One that was unreachable still has the old one.
        for peer in online:
            if not self._copies.delivery(peer).has_had_outage:
                self._copies.problems.pop(peer, None)
        return None

    async def _is_lost(self, last: Record, holders: Sequence[PeerId]) -> bool:
        """Return True if all holders answer, and none has a backup any more, as after the rollback of their disks."""
        host = self._parts.host
        do_answer = all(host.is_online(peer) and not self._copies.delivery(peer).has_had_outage for peer in holders)
        return do_answer and not await find_holders(self._parts, last)

    def _others(self) -> list[Member]:
        return other_machines(self._parts.host.me, self._parts.host.cluster_members())

    def _candidates(self) -> list[PeerId]:
        """Rank the other machines that are online."""
        host = self._parts.host
        history = self._history
        able = [each for each in self._others() if each.peer not in self._copies.problems]
        previous = [*history.holders, history.follower] if history.follower else history.holders
        trusted = rank_holders(host.me, (each for each in able if each.peer not in history.avoided), previous)
        return list(dict.fromkeys((*trusted, *rank_holders(host.me, able, previous))))

    async def _create(self) -> int:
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

    async def _read_files(self, plan: Plan, progress: BackupProgress) -> _Reading:
        if plan.group is None:  # a write through mmap may have changed no timestamp
            summary = await self._snapshot("--force", nice=0)
            has_pod = await asyncio.to_thread(writers, self._directory)
            live = "a pod has started during the backup" if has_pod else ""
            return _Reading(summary=summary, live=live, group=plan.group_id)
        summary = await self._snapshot(nice=BACKGROUND, may_skip=True)
        progress.close()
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
            self._repository.on_saved = lambda path, blob: self._send(path, blob, is_deferred=freeze.is_active)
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
