"""The steps of a restore on the machine that gets the volume. The master asks for each, and the operator has signed.

{"request": "check", "order", …}                    {"found"}: the data here that the backup lacks
{"request": "stage", "order", "record", "sources"}  restore the files beside the volume, while its pods may run
{"request": "swap", "order"}                        put them in place, after the pods have stopped
{"request": "abort", "order", "keep"}               delete them, or keep them for the next order after an outage

This machine saves the state of each order, and never carries one out twice. That matters after a restore of the
cluster, when Kubernetes no longer knows that the volume has moved. Nor does it ever stage an older backup over a newer
one, which a second master would ask for in the middle of a move.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from kairos_core import PeerId, ProtocolError
from kairos_core.crypto.seal import unseal
from kairos_core.host.damaged_files import read_json
from kairos_core.host.threads import uninterrupted
from kairos_core.system.files import is_present
from kairos_core.yaml.tree import printable
from kairos_sdk.blobs.store import spare_space
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import write_file
from kairos_sdk.host.heavy_work import MEMORY_TIMEOUT, HeavyWork
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import format_size
from kairos_sdk.transfers.retry import MAX_OUTAGE
from kairos_volumes import orders
from kairos_volumes.orders import Restore
from kairos_volumes.record import PASSWORD_CONTEXT, Record, read_peers
from kairos_volumes.restic.memory import RESTIC_MEMORY, WAIT_WHILE_STOPPED
from kairos_volumes.restic.repository import Repository, open_repository
from kairos_volumes.restore.comparison import describe_files, has_files, newer_files
from kairos_volumes.restore.directories import Replacement, provide_directory
from kairos_volumes.settings import KEEP_UNFINISHED
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.steps import OUTAGE_WHILE_STOPPED, Steps, require_stopped

SELINUX = Path("/sys/fs/selinux/enforce")

SWEEP_INTERVAL = 86400.0
"""Seconds between two searches for the files of restores that were never finished."""

# The states of a restore on its target. They are saved on disk.
STAGING = "staging"
STAGED = "staged"
SWAPPING = "swapping"
DONE = "done"
FAILED = "failed"

KEPT = "kept"
_KEPT = {"state": "done", "is_kept": True}
_GONE = {"state": "refused", "message": "the restored files are gone. Run the command again"}


def has_staged_files(saved: Mapping[str, Any]) -> bool:
    """Return True if the saved state of a restore may have files that are not in use."""
    return saved.get("state") in (STAGING, STAGED) or (saved.get("state") == FAILED and "path" in saved)


class Target:
    """Restores volumes on this machine."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._directory = parts.directory / "target"
        self._steps = Steps()
        self._aborting: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._reading: dict[str, Repository] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # two masters may ask for steps

    async def run(self) -> None:
        """Delete the files of restores that a later order has replaced, or that the operator has cancelled."""
        seen: set[str] = set()
        seen_cancelled: set[str] = set()
        async with self._steps, asyncio.TaskGroup() as tasks:
            tasks.create_task(self._sweep())
            async for _ in self._parts.host.changes():
                if (current := set(orders.restores(self._parts.host))) != seen:
                    seen = current
                    await self._abort_replaced()
                if (cancelled := orders.cancellations(self._parts.host)) != seen_cancelled:
                    seen_cancelled = cancelled
                    await self._abort_cancelled()

    async def _sweep(self) -> None:
        while True:
            await self.expire()
            await asyncio.sleep(SWEEP_INTERVAL)

    async def expire(self) -> None:
        """Delete the files that no order has continued for KEEP_UNFINISHED. A master's "abort" may never arrive."""
        current = orders.restores(self._parts.host)
        for file in list(self._directory.glob("*.json")):
            group = current[file.stem].group if file.stem in current else ()
            is_needed = any(
                name in self._reading or self._saved(name).get("state") in (SWAPPING, DONE)
                for name in (file.stem, *group)
            )
            if not is_needed and _is_abandoned(file):
                await self._abort(file.stem)

    def _former_orders(self) -> set[str]:
        return {file.stem for file in self._directory.glob("*.json")} - set(orders.restores(self._parts.host))

    async def _abort_replaced(self) -> None:
        current = orders.restores(self._parts.host).values()
        paths = {each.path for each in current if each.target == str(self._parts.me)}
        for name in self._former_orders():
            await self._abort(name, keeps_files=self._saved(name).get("path") in paths)

    async def _take_over_files(self, order: Restore) -> None:
        """Continue from the files of an earlier order for the same directory."""
        for name in self._former_orders() - {order.id}:
            if has_staged_files(saved := self._saved(name)) and saved["path"] == order.path:
                await self._abort(name, keeps_files=True)
                with suppress(OSError):
                    Replacement(order.path, order.id).take_over(Replacement(order.path, name))
                    (self._directory / name).rename(self._directory / order.id)
                await self._abort(name)

    async def _abort_cancelled(self) -> None:
        """Do not rely on the master, which may not reach this machine. Only it knows if complete files are needed."""
        for order in orders.restores(self._parts.host).values():
            if orders.is_cancelled(self._parts.host, order) and self._saved(order.id).get("state") == STAGING:
                await self._abort(order.id)

    async def on_check(self, caller: PeerId, request: Message) -> Message:
        """Compare this machine's directory with the backup. It may be the target, or have the volume now.

        The request says whether the target `is_owner` or `was_owner` of the volume, and if it `is_last`, because the
        pods have stopped.
        """
        if (order := self._order(caller, request, is_for_target=False)) is None:
            return {"state": "waiting"}
        if order.target != str(self._parts.me):
            return await self._steps.poll(f"{order.id} check", lambda: _find_newer(order))
        if settled := self._settled(order):
            return settled
        step = f"{order.id} check {request.get('is_last')}"
        reply = await self._steps.poll(step, lambda: self._check(order, request))
        if reply["state"] == "working" and (repository := self._reading.get(order.id)):
            return {**reply, "message": repository.heavy_work.waiting}
        return reply

    async def on_stage(self, caller: PeerId, request: Message) -> Message:
        if (order := self._order(caller, request)) is None:
            return {"state": "waiting"}
        if settled := self._settled(order):
            return settled
        if order.action == orders.KEEP and not self._saved(order.id) and await _keep_directory(order):
            await self._save(order.id, state=KEPT)
            return _KEPT
        record = Record.from_json(request.get("record"))
        ordered = Record.from_json(order.record)
        is_last = order.is_move and (record.author, record.order) == (ordered.author, order.id)
        if record != ordered and not is_last:
            raise OperationError("the operator has not ordered this backup")
        sources = read_peers(request.get("sources"))
        step = f"{order.id} {record.id} {record.time}"
        reply = await self._steps.poll(step, lambda: self._stage(order, record, sources))
        if reply["state"] == "working" and (repository := self._reading.get(order.id)):
            return {**reply, "message": repository.describe_progress()}
        return reply

    async def on_swap(self, caller: PeerId, request: Message) -> Message:
        if (order := self._order(caller, request)) is None:
            return {"state": "waiting"}
        return await self._steps.poll(f"{order.id} swap", lambda: self._swap(order))

    async def on_abort(self, caller: PeerId, request: Message) -> Message:
        if order := self._order(caller, request):
            await self._abort(order.id, keeps_files=request.get("keep") is True)
        return {"state": "done"}

    def _order(self, caller: PeerId, request: Message, *, is_for_target: bool = True) -> Restore | None:
        if self._parts.host.cluster is None:  # the agent has just started
            return None
        self._parts.require_master(caller)
        order = orders.restores(self._parts.host).get(str(request.get("order")))
        return order if order and (order.target == str(self._parts.me) or not is_for_target) else None

    def _settled(self, order: Restore) -> Message | None:
        """Return the answer for an order that needs no more files, or must not begin."""
        state = self._saved(order.id).get("state")
        if state in (SWAPPING, DONE):
            return {"state": "done", "is_swapped": True}
        if state == KEPT:
            return {**_KEPT, "is_swapped": True}
        if orders.is_cancelled(self._parts.host, order):
            return {"state": "refused", "message": "the operator has cancelled it"}
        if state == FAILED or (state is None and time.time() - order.time > orders.VALID):
            return {"state": "refused", "message": "the order has expired, or has failed. Run the command again"}
        return None

    async def _check(self, order: Restore, request: Message) -> Message:
        is_last = request.get("is_last") is True
        is_owner = request.get("is_owner") is True
        if is_last:  # a refusal at the swap could leave some claims of a group replaced, and others not
            await require_stopped(order.path)
            with disk_errors(f"read {printable(order.path)}"):
                if not Replacement(order.path, order.id).is_ready():
                    return _GONE
        if order.action != orders.CHECK or (is_last and not is_owner):
            return {"state": "done"}
        is_stale = request.get("was_owner") and not is_owner  # its older files were given up when the volume left
        if is_stale and not (await _find_newer(order))["found"]:
            return {"state": "done"}
        directory = await asyncio.to_thread(Path(order.path).resolve)
        if not await asyncio.to_thread(has_files, directory):
            return {"state": "done"}
        async with self._locks[order.id]:
            if not self._saved(order.id):
                await self._save(order.id, state=STAGING, path=order.path)
            record = Record.from_json(order.record)
            sources = read_peers(order.sources)
            async with self._opened(order, record, sources) as repository:
                found = await repository.compare(directory, partial(describe_files, directory))
        return {"state": "done", "found": found}

    async def _stage(self, order: Restore, record: Record, sources: list[PeerId]) -> Message:
        async with self._locks[order.id]:
            saved = {"state": STAGING, "rank": 0} | self._saved(order.id)
            if saved["state"] in (SWAPPING, DONE, FAILED):
                return {"state": "working"}  # the next request gets the answer for that state
            rank = record.time if record.order == order.id else 0
            if rank > saved["rank"] or (rank == saved["rank"] and saved["state"] == STAGING):
                await self._save(order.id, state=STAGING, path=order.path, rank=rank)
                await self._restore_files(order, record, sources)
                await self._save(order.id, state=STAGED, path=order.path, rank=rank)
        return {"state": "done"}

    @asynccontextmanager
    async def _opened(self, order: Restore, record: Record, sources: list[PeerId]) -> AsyncIterator[Repository]:
        await self._take_over_files(order)
        async with open_repository(self._parts, self._directory / order.id, keeps_spool=True) as repository:
            try:
                password = unseal(self._parts.host.identity, bytes.fromhex(order.password), PASSWORD_CONTEXT)
            except ProtocolError:
                raise OperationError("this machine cannot decrypt the password in the order") from None
            repository.password = password.decode()
            repository.sources = sources
            are_pods_stopped = record.order == order.id or self._saved(order.id).get("state") == STAGED
            repository.max_outage = OUTAGE_WHILE_STOPPED if are_pods_stopped else MAX_OUTAGE
            machine = self._parts.name_of(self._parts.me)
            repository.heavy_work = HeavyWork(f"the restore of {order.claim}", RESTIC_MEMORY, machine)
            self._reading[order.id] = repository
            try:
                async with repository.heavy_work.reserve(WAIT_WHILE_STOPPED if are_pods_stopped else MEMORY_TIMEOUT):
                    await repository.load(record)
                    yield repository
            finally:
                del self._reading[order.id]

    async def _restore_files(self, order: Restore, record: Record, sources: list[PeerId]) -> None:
        async with self._opened(order, record, sources) as repository:
            with disk_errors(f"restore {printable(order.path)}"):
                place = Replacement(order.path, order.id)
                try:
                    await finish_in_thread(place.prepare)
                except OSError as error:
                    raise OperationError(
                        f"cannot write to {place.staging.parent}: {error.strerror}. Repair or replace its disk, or "
                        "choose another node with --to"
                    ) from None

                async def require_space(*_: object) -> None:
                    if spare_space(place.staging, self._parts.host.engine) <= 0:
                        raise OperationError(
                            f"the disk of {place.staging.parent} has no room for {format_size(record.size)}. Free some "
                            "space, or choose another node with --to"
                        )

                repository.before = require_space
                await _restore_latest(repository, place.staging)
                await asyncio.to_thread(place.sync)

    async def _swap(self, order: Restore) -> Message:
        async with self._locks[order.id]:
            return await self._swap_directories(order)

    async def _swap_directories(self, order: Restore) -> Message:
        state = self._saved(order.id).get("state")
        if state == KEPT:
            return _KEPT
        with disk_errors(f"replace {printable(order.path)}"):
            place = Replacement(order.path, order.id)
            if state == STAGED:
                try:
                    await require_stopped(order.path)
                except OperationError as error:
                    return {"state": "refused", "message": str(error)}
                if not place.is_ready():
                    return _GONE
                await self._save(order.id, state=SWAPPING, path=order.path)
            elif state not in (SWAPPING, DONE):
                return _GONE
            if state != DONE:
                await uninterrupted(asyncio.to_thread(place.swap))
                await self._save(order.id, state=DONE, path=order.path)
        await asyncio.to_thread(delete_tree, self._directory / order.id, ignore_errors=True)
        return {"state": "done", "replaced": str(place.replaced) if is_present(place.replaced) else ""}

    async def _abort(self, order: str, *, keeps_files: bool = False) -> None:
        async with self._aborting[order]:
            if self._saved(order).get("state") in (STAGING, STAGED):
                await self._steps.cancel(order)
            if not has_staged_files(saved := self._saved(order)):
                return
            if not keeps_files:
                await asyncio.to_thread(lambda: Replacement(saved["path"], order).discard())
                await asyncio.to_thread(delete_tree, self._directory / order, ignore_errors=True)
                await self._save(order, state=FAILED)
            elif saved["state"] != FAILED:
                await self._save(order, state=FAILED, path=saved["path"])

    def _saved(self, order: str) -> Any:
        with suppress(OSError, ValueError):
            return read_json(self._directory / f"{order}.json")
        return {}

    async def _save(self, order: str, **state: object) -> None:
        with disk_errors(f"write to {self._directory}"):
            await uninterrupted(
                asyncio.to_thread(write_file, self._directory / f"{order}.json", json.dumps(state).encode())
            )


def _is_abandoned(file: Path) -> bool:
    """Return True if the saved state of a restore is older than KEEP_UNFINISHED."""
    try:
        return time.time() - file.stat().st_mtime >= KEEP_UNFINISHED
    except FileNotFoundError:  # a power cut had damaged it, so reading it has set it aside
        return False


async def _keep_directory(order: Restore) -> bool:
    """Return False if the backup is needed. Without one, create the directory if it is missing."""
    if order.record:
        return await asyncio.to_thread(has_files, Path(order.path))
    with disk_errors(f"create {printable(order.path)}"):
        await asyncio.to_thread(provide_directory, Path(order.path))
    return True


async def _find_newer(order: Restore) -> Message:
    record = Record.from_json(order.record)
    since = record.read_ms / 1000 or record.time + 1  # a stored record may have only whole seconds
    found = await asyncio.to_thread(newer_files, Path(order.path), since)
    return {"state": "done", "found": found}


async def _restore_latest(repository: Repository, staging: Path) -> None:
    """Restore a repository's snapshot to `staging/data`.

    restic removes each attribute that the backup lacks, and SELinux lets nobody remove a label. So labels get a run of
    their own, which may fail. Source: restic's internal/fs/node_xattr.go.
    """
    restore = ("restore", "latest", "--target=/data", "--sparse", "--no-lock")
    try:
        await repository.restic(staging, *restore, "--delete", "--exclude-xattr=security.selinux")
    except OperationError as error:
        if "unknown flag: --exclude-xattr" not in str(error):
            raise
        await repository.restic(staging, *restore, "--delete")  # restic 0.17
    if await asyncio.to_thread(SELINUX.exists):
        with suppress(OperationError):
            await repository.restic(staging, *restore, "--overwrite=if-changed", "--include-xattr=security.selinux")
