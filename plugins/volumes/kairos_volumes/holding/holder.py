"""Answers the requests of nodes whose backups this machine holds. The holder fetches each file, and checks its hash.

{"request": "room", "needed", "uid"}           {"bytes", "used"}: the room for this claim, and the bytes of all files
{"request": "take", "file", "sources", "uid"}  fetch one file of a running backup from other holders, or the caller
{"request": "hold", "record", "sources"}       {"missing"}: fetch the rest, and keep the backup. Repeat it until 0
{"request": "received", "uid"}                 {"done", "total"}: bytes of the new files of a running backup
{"request": "abandon", "uid"}                  delete the files of a backup that has failed

"room" with a UID starts a backup. The request "backups" is described in `listing.py`, and "copy" in `copying.py`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from kairos_core import PeerId
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message, number
from kairos_volumes import orders
from kairos_volumes.cluster.listing import ask_master
from kairos_volumes.holding.copying import Copying
from kairos_volumes.holding.expiry import Expiry
from kairos_volumes.holding.listing import PAGE
from kairos_volumes.holding.repair import Repair
from kairos_volumes.holding.retention import Entry, Series, latest, next_place
from kairos_volumes.holding.room import Room, Upload, quota_of
from kairos_volumes.holding.shelf import Shelf
from kairos_volumes.record import Record, is_token, read_blob, read_peers
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import has_volumes

TURN = 15.0
"""Seconds after which a request to hold a backup is answered, even if files are still missing."""

GOSSIP_TIME = 5.0
"""Seconds to wait for the master's word that the caller has volumes."""

UPKEEP = 3600.0
"""Seconds between two rounds of expiry and verification."""

ROUNDS = 168
"""The rounds in which each file is read once: a week."""

_UNKNOWN = "the master has not told it about this volume"


class Holder:
    """Keeps the backups of other nodes, within `p2p.volumes.quota_mb`. No volume displaces another's backups."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._host = parts.host
        blobs = parts.open_store(parts.directory / "holder/files", quota_of(parts))
        self._store = blobs.store
        self._shelf = Shelf(parts.directory / "holder/records", self._store)
        self._expiry = Expiry(parts, self._shelf)
        self._room = Room(parts, blobs, self._shelf, self._expiry)
        self._copying = Copying(parts, self._shelf, self._expiry, self._room)
        self.repair = Repair(parts, self._shelf, self._expiry, self._copying)

    async def run(self) -> None:
        await self._shelf.load()
        # A file that cannot be deleted must not stop the repair and the verification.
        keep_running = self._parts.supervisor.keep_running
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._room.reuse_streams())
                tasks.create_task(keep_running("repair", self.repair.run))
                tasks.create_task(keep_running("forget", self._follow_orders))
                tasks.create_task(keep_running("expiry", self._expire_regularly))
                tasks.create_task(keep_running("verification", self._verify_regularly))
        finally:
            await self._copying.close()

    async def _expire_regularly(self) -> None:
        while True:
            await self.expire()
            await asyncio.sleep(UPKEEP)

    async def _verify_regularly(self) -> None:
        while True:
            await asyncio.sleep(UPKEEP)
            await self.verify(int(time.time() // UPKEEP) % ROUNDS)

    async def _follow_orders(self) -> None:
        seen: object = {}
        async for _ in self._host.changes():
            if (given := orders.signed_values(self._host, orders.key(self._host.me.cluster, "forget/"))) != seen:
                seen = given
                await self.expire()
                self.repair.check_all()

    async def expire(self) -> None:
        """Delete the backups that are forgotten or have expired, and the files that nothing needs."""
        await self._shelf.read_again()
        for claim in self._shelf.claims():
            async with self._shelf.changing:
                await self._expiry.forget(claim)
                await self._expiry.expire(claim)
            await asyncio.sleep(0)  # thousands of claims must not hold up the agent
        self._room.sweep()

    async def verify(self, turn: int) -> None:
        """Read one of `ROUNDS` shares of the files. A damaged one is deleted, and fetched from another holder."""

        def is_due(digest: str) -> bool:
            return int(digest[:8], 16) % ROUNDS == turn

        for digest in list(filter(is_due, self._shelf.uses)):
            with suppress(OSError):
                await self._store.is_intact(Blob(digest, max(1, (self._store.directory / digest).stat().st_size)))
        if await self._shelf.find_damage(is_due):
            self.repair.check_all()

    async def on_room(self, caller: PeerId, request: Message) -> Message:
        await self._admit(caller)
        needed = number(request, "needed")
        if uid := _uid_in(request):
            self._room.end(caller, uid)
        self._room.forgive(caller, uid)
        return {"bytes": await self._room.available(self._upload(caller, uid), needed + 1), "used": self._store.used}

    async def on_take(self, caller: PeerId, request: Message) -> Message:
        await self._admit(caller)
        blob = read_blob(request.get("file"))
        holders = read_peers(request.get("sources", []))
        await self._room.fetch(self._upload(caller, _uid_in(request)), blob, [*holders, caller])
        return {}

    async def on_received(self, caller: PeerId, request: Message) -> Message:
        await self._admit(caller)
        done, total = await self._room.progress(caller, _uid_in(request))
        return {"done": done, "total": total}

    async def on_abandon(self, caller: PeerId, request: Message) -> Message:
        await self._admit(caller)
        self._room.refuse(self._upload(caller, _uid_in(request)), "the backup was given up")
        return {}

    async def on_hold(self, caller: PeerId, request: Message) -> Message:
        await self._admit(caller)
        record = Record.from_json(request.get("record"))
        holders = read_peers(request.get("sources"))
        if record.author != caller:
            raise OperationError("only the author of a backup may ask a machine to hold it")
        await self._require_own_volume(record)
        if self._expiry.has_deleted(record.claim, record.digest):
            raise OperationError("it has deleted this backup")
        await self._parts.supply.copy_from(caller)
        self._room.forgive(caller, record.uid)
        upload = self._upload(caller, record.uid)
        blobs = await self._room.open(upload, record, [caller, *holders])
        deadline = time.monotonic() + TURN
        for blob in await self._room.missing(blobs):
            if time.monotonic() < deadline:
                await self._room.fetch(upload, blob, [caller, *holders])
        async with self._shelf.changing:  # so that no file expires between the check and the record
            if not (missing := len(await self._room.missing(blobs))):
                await self._keep(record, blobs)
                self._room.end(caller, record.uid)
                self._room.settle(caller, "", blobs)
                self.repair.note(record.claim, holders)
        return {"missing": missing}

    async def on_copy(self, caller: PeerId, request: Message) -> Message:
        self._require_holding()
        await self._shelf.load()
        return await self._copying.on_copy(caller, request)

    async def on_backups(self, caller: PeerId, request: Message) -> Message:
        start = number(request, "skip")
        claim = str(request.get("claim") or "")
        await self._shelf.load(claim)
        if claim:
            backups = [(series, entry) for series, each in self._shelf.of_claim(claim).items() for entry in each]
        else:
            backups = [each for name in self._shelf.claims() for each in latest(self._shelf.of_claim(name))]
        page = backups[start : start + PAGE]
        records = [
            {**signed, "arrival": entry.arrival, "place": entry.place, "is_damaged": entry.is_damaged}
            for (_, entry), signed in zip(page, await self._shelf.signed(page), strict=True)
            if signed
        ]
        return {"records": records, "more": len(backups) > start + PAGE, "forgotten": self._expiry.forgotten(claim)}

    async def _keep(self, record: Record, blobs: Collection[Blob]) -> None:
        series = Series.of(record)
        await self._expiry.forget(record.claim)
        history = self._shelf.history(series)
        own = next((each for each in history if each.digest == record.digest and not each.source), None)
        if own is None:
            await self._shelf.add(record, Entry.of(record, time.time(), next_place(history, record.time)), blobs)
            self._expiry.renew(series)
            await self._expiry.expire(record.claim)
        elif own.is_damaged:
            await self._shelf.add(record, replace(own, is_damaged=False), blobs)

    def _upload(self, caller: PeerId, uid: str) -> Upload:
        return self._room.upload(caller, uid, self._shelf.series_of(str(caller), uid))

    def _require_holding(self) -> None:
        if self._host.is_bridge or not self._parts.settings.hold:
            raise OperationError("p2p.volumes.hold is off")

    async def _admit(self, caller: PeerId) -> None:
        self._require_holding()
        try:
            async with asyncio.timeout(GOSSIP_TIME):
                await self._host.wait_until(lambda: has_volumes(self._host, caller))
        except TimeoutError:
            raise OperationError(_UNKNOWN) from None
        await self._shelf.load()

    async def _require_own_volume(self, record: Record) -> None:
        """Refuse invented volumes, whose records could crowd the real backups out of every list."""
        series = Series.of(record)
        if self._shelf.series_of(series.author, series.uid) not in (None, series):
            raise OperationError(_UNKNOWN)
        if all(entry.source for entry in self._shelf.history(series)):
            volumes = (await ask_master(self._parts, claim=record.claim))["volumes"]
            owned = ((each["uid"], each["machines"].partition(",")[0]) for each in volumes)
            if (record.uid, series.author) not in owned:
                raise OperationError(_UNKNOWN)


def _uid_in(request: Message) -> str:
    uid = request.get("uid")
    return str(uid) if is_token(uid) else ""
