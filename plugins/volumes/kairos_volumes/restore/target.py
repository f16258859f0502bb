"""The steps of a restore on the machine that gets the volume. The master asks for each, and the operator has signed.

{"request": "stage", "order", "record", "sources"}  restore the files beside the volume, while its pods may run
{"request": "swap", "order"}                        put them in place, after the pods have stopped
{"request": "abort", "order"}                       delete them

This machine saves the state of each order, and never carries one out twice. That matters after a restore of the
cluster, when Kubernetes no longer knows that the volume has moved. Nor does it ever stage an older backup over a newer
one, which a second master would ask for in the middle of a move.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from collections import defaultdict
from contextlib import suppress
from typing import Any

from kairos_core import PeerId, ProtocolError, unseal
from kairos_sdk.blobs.store import spare_space
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.files import write_file
from kairos_sdk.host.processes import uninterrupted
from kairos_sdk.peers.messages import Message
from kairos_sdk.text import format_size
from kairos_volumes import orders
from kairos_volumes.orders import Restore
from kairos_volumes.parts import Parts
from kairos_volumes.record import PASSWORD_CONTEXT, Record, read_peers
from kairos_volumes.restic.repository import open_repository
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.restore.steps import Steps, require_stopped

VALID = 3600
"""Seconds in which a restore must begin. An older order would surprise its operator."""

STAGING, STAGED, SWAPPING, DONE, FAILED = "staging", "staged", "swapping", "done", "failed"
_GONE = {"state": "refused", "message": "the restored files are gone. Run the command again"}


class Target:
    """Restores volumes on this machine."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._directory, self._steps = parts, parts.directory / "target", Steps()
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # two masters may ask for steps

    async def run(self) -> None:
        """Delete the files of restores that a later order has replaced."""
        seen: set[str] = set()
        async with self._steps:
            async for _ in self._parts.host.changes():
                if (current := set(orders.restores(self._parts.host))) != seen:
                    seen = current
                    for name in {file.stem for file in self._directory.glob("*.json")} - current:
                        await self._abort(name)

    async def on_stage(self, caller: PeerId, request: Message) -> Message:
        if (order := self._order(caller, request)) is None:
            return {"state": "waiting"}
        state = self._saved(order.id).get("state")
        if state in (SWAPPING, DONE):
            return {"state": "done", "is_swapped": True}
        if state == FAILED or (state is None and time.time() - order.time > VALID):
            return {"state": "refused", "message": "the order has expired, or has failed. Run the command again"}
        record, ordered = Record.from_json(request.get("record")), Record.from_json(order.record)
        is_last = order.is_move and (record.author, record.order) == (ordered.author, order.id)
        if record != ordered and not is_last:
            raise OperationError("the operator has not ordered this backup")
        sources = read_peers(request.get("sources"))
        return await self._steps.poll(f"{order.id} {record.id}", lambda: self._stage(order, record, sources))

    async def on_swap(self, caller: PeerId, request: Message) -> Message:
        if (order := self._order(caller, request)) is None:
            return {"state": "waiting"}
        return await self._steps.poll(f"{order.id} swap", lambda: self._swap(order))

    async def on_abort(self, caller: PeerId, request: Message) -> Message:
        if order := self._order(caller, request):
            await self._abort(order.id)
        return {"state": "done"}

    def _order(self, caller: PeerId, request: Message) -> Restore | None:
        if self._parts.host.cluster is None:  # the agent has just started
            return None
        self._parts.require_master(caller)
        order = orders.restores(self._parts.host).get(str(request.get("order")))
        return order if order and order.target == str(self._parts.me) else None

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

    async def _restore_files(self, order: Restore, record: Record, sources: list[PeerId]) -> None:
        async with open_repository(self._parts, self._directory / order.id) as repository:
            try:
                password = unseal(self._parts.host.identity, bytes.fromhex(order.password), PASSWORD_CONTEXT)
            except ProtocolError:
                raise OperationError("this machine cannot decrypt the password in the order") from None
            repository.password, repository.sources = password.decode(), sources
            await repository.load(record)
            with disk_errors(f"restore {order.path}"):
                place = Replacement(order.path, order.id)
                place.prepare()

                async def require_space(*_: object) -> None:
                    if spare_space(place.staging, self._parts.host.engine) <= 0:
                        raise OperationError(
                            f"the disk of {place.staging.parent} has no room for {format_size(record.size)}. Free some "
                            "space, or choose another node with --to"
                        )

                repository.before = require_space
                options = ("--target=/data", "--sparse", "--delete", "--no-lock")
                await repository.restic(place.staging, "restore", "latest", *options)
                await asyncio.to_thread(place.sync)

    async def _swap(self, order: Restore) -> Message:
        async with self._locks[order.id]:
            return await self._swap_directories(order)

    async def _swap_directories(self, order: Restore) -> Message:
        state = self._saved(order.id).get("state")
        with disk_errors(f"replace {order.path}"):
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
        await asyncio.to_thread(shutil.rmtree, self._directory / order.id, ignore_errors=True)
        return {"state": "done", "replaced": str(place.replaced) if place.replaced.exists() else ""}

    async def _abort(self, order: str) -> None:
        if self._saved(order).get("state") in (STAGING, STAGED):
            await self._steps.cancel(order)
        if (saved := self._saved(order)).get("state") in (STAGING, STAGED):
            await asyncio.to_thread(lambda: Replacement(saved["path"], order).discard())
            await asyncio.to_thread(shutil.rmtree, self._directory / order, ignore_errors=True)
            await self._save(order, state=FAILED)

    def _saved(self, order: str) -> Any:
        with suppress(OSError, ValueError):
            return json.loads((self._directory / f"{order}.json").read_bytes())
        return {}

    async def _save(self, order: str, **state: object) -> None:
        with disk_errors(f"write to {self._directory}"):
            await uninterrupted(
                asyncio.to_thread(write_file, self._directory / f"{order}.json", json.dumps(state).encode())
            )
