"""Takes copies of another holder's backups.

{"request": "copy", "claim", "source", "digests"}    {"state": "working"}, or {"state": "done", "held": [digest, …]}

Repeat the request until it is done. The holder takes only the backups that it would keep. Without digests, the request
only tests whether the holder takes copies.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kairos_core import Drop, KairosError, PeerId, ProtocolError
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.messages import Message
from kairos_volumes.holding.expiry import Expiry
from kairos_volumes.holding.listing import ask_holder
from kairos_volumes.holding.owners import Owned, Owners, is_confirmed
from kairos_volumes.holding.retention import MAX_PLACE, Entry, Series, in_order
from kairos_volumes.holding.room import Room, Upload
from kairos_volumes.holding.shelf import Shelf
from kairos_volumes.record import CLAIM, Record, read_peers
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import is_node

POLL_TIME = 2.0
"""Seconds that a request waits for its copies. Small ones then need only one request."""

AT_ONCE = 3
"""Claims that are copied from one machine at the same time, so that two large ones do not hold up the others."""

KEEP_RESULT = 600.0
"""Seconds for which the result of a request waits for its caller."""

MAX_DIGESTS = 1600
"""Backups in one request."""

MAX_UNKNOWN = 500
"""Series that a holder takes as copies although the master does not know them, such as those of deleted claims."""

UNKNOWN_SHARE = 1 / 2
"""The share of the quota that such series may use, before a holder takes no further one."""


class Copying:
    """Fetches copies in the background, and the files that damaged backups have lost."""

    def __init__(self, parts: SharedParts, shelf: Shelf, expiry: Expiry, room: Room) -> None:
        self.owners = Owners(parts)
        self.has_copied = asyncio.Event()
        self._parts = parts
        self._shelf = shelf
        self._expiry = expiry
        self._room = room
        self._tasks: dict[tuple[PeerId, str], asyncio.Task[Message]] = {}
        self._ended_at: dict[tuple[PeerId, str], float] = {}

    async def close(self) -> None:
        """Stop all copying."""
        tasks = list(self._tasks.values())
        self._tasks.clear()
        self._ended_at.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def on_copy(self, caller: PeerId, request: Message) -> Message:
        """Start to copy backups, or return the result. Raises KairosError."""
        [source] = read_peers([request.get("source")])
        claim = request.get("claim")
        digests = request.get("digests")
        if not (isinstance(claim, str) and CLAIM.fullmatch(claim) and isinstance(digests, list)):
            raise ProtocolError(Drop.MALFORMED, "the request for copies")
        if caller != source:
            self._parts.require_master(caller)
        if not is_node(self._parts.host, caller):  # a machine with the role `none` can be a holder too
            volume = (await self.owners.volumes([claim])).get(claim)
            if volume is None or caller.short not in volume.holders:
                raise OperationError("only a node of the cluster may ask for copies")
        if not digests:
            return {"state": "done", "held": []}
        return await self.poll(source, claim, [each for each in digests[:MAX_DIGESTS] if isinstance(each, str)])

    async def poll(self, source: PeerId, claim: str, digests: Sequence[str]) -> Message:
        """Start to copy backups unless that runs already, and return the answer to the request."""
        for old in [key for key, ended in self._ended_at.items() if time.monotonic() - ended >= KEEP_RESULT]:
            del self._tasks[old], self._ended_at[old]
        key = source, claim
        if key not in self._tasks:
            tasks = [task for (peer, _), task in self._tasks.items() if peer == source]
            if sum(not task.done() for task in tasks) >= AT_ONCE:
                return {"state": "working"}
            self._tasks[key] = asyncio.create_task(self._run(source, claim, digests))
        task = self._tasks[key]
        await asyncio.wait([task], timeout=POLL_TIME)
        if not task.done() or task.cancelled():
            return {"state": "working"}
        if self._tasks.get(key) is task:
            del self._tasks[key]
            self._ended_at.pop(key, None)
        result = task.result()
        if "error" in result:
            raise OperationError(result["error"])
        if not set(digests) <= set(result["asked"]):  # the result belongs to an earlier request
            return {"state": "working"}
        return {"state": "done", "held": result["held"]}

    async def repair_files(self, series: Series, entry: Entry, sources: Sequence[PeerId]) -> None:
        """Fetch the files that a backup has lost. Raises KairosError."""
        if record := await self._shelf.record(series, entry):
            await self._fetch(self._parts.me, record, replace(entry, is_damaged=False), sources)

    async def _run(self, source: PeerId, claim: str, digests: Sequence[str]) -> Message:
        try:
            await self._copy(source, claim, digests)
        except KairosError as error:
            return {"error": str(error)}
        finally:
            if (source, claim) in self._tasks:
                self._ended_at[source, claim] = time.monotonic()
        held = {entry.digest for each in self._shelf.of_claim(claim).values() for entry in each if not entry.is_damaged}
        return {"asked": digests, "held": sorted(held.intersection(digests))}

    async def _copy(self, source: PeerId, claim: str, digests: Sequence[str]) -> None:
        holding = await ask_holder(self._parts, source, claim)
        items = [holding.items[digest] for digest in set(digests) & holding.items.keys()]
        offered = await asyncio.to_thread(_verify, items, claim, source)
        async with self._shelf.changing:
            await self._expiry.forget(claim)
        held = {entry.digest: entry for each in self._shelf.of_claim(claim).values() for entry in each}
        new: dict[Series, list[Entry]] = {}
        for entry, record in offered.items():
            if entry.digest not in held:
                new.setdefault(Series.of(record), []).append(entry)
        wanted = self._expiry.would_keep(claim, new, holding.forgotten)
        failure = None
        for entry in reversed(in_order(offered)):  # the room may not be enough for all
            record = offered[entry]
            own = held.get(entry.digest)
            try:
                if own and (own.is_damaged or not await self._shelf.record(Series.of(record), own)):
                    await self._fetch(source, record, replace(own, is_damaged=False), [source])
                elif entry.digest in wanted:
                    await self._require_credible(Series.of(record), source)
                    await self._fetch(source, record, entry, [source])
            except KairosError as error:  # one damaged backup must not hold up the others
                failure = failure or error
        async with self._shelf.changing:
            await self._expiry.expire(claim)
        if failure:
            raise failure

    async def _require_credible(self, series: Series, source: PeerId) -> None:
        """Refuse invented volumes. The master does not know deleted claims, so a node's word counts within limits."""
        known = self._shelf.series_of(series.author, series.uid)
        if known not in (None, series):
            raise OperationError("its backups name two claims with the same UID")
        if any(not entry.source for entry in self._shelf.history(series)):
            return
        volumes = await self.owners.volumes([series.claim, *self._shelf.claims()])
        if is_confirmed(series, volumes.get(series.claim)):
            return
        if not is_node(self._parts.host, source):
            raise OperationError("the master has not told it about this volume")
        unknown = self._unknown(volumes)
        limit = self._room.quota * UNKNOWN_SHARE
        is_full = sum(map(self._shelf.size, unknown)) >= limit or (len(unknown) >= MAX_UNKNOWN and not known)
        if is_full:
            raise OperationError("it has too many backups of deleted claims. Raise p2p.volumes.quota_mb")

    def _unknown(self, volumes: Mapping[str, Owned]) -> list[Series]:
        return [
            series
            for claim in self._shelf.claims()
            for series, history in self._shelf.of_claim(claim).items()
            if all(entry.source for entry in history) and not is_confirmed(series, volumes.get(claim))
        ]

    async def _fetch(self, sender: PeerId, record: Record, entry: Entry, sources: Sequence[PeerId]) -> None:
        name = f"copy {record.digest}"
        upload = self._room.upload(sender, name, Series.of(record), is_copy=True)
        try:
            await self._fill(upload, record, entry, sources)
        finally:
            self._room.end(sender, name)

    async def _fill(self, upload: Upload, record: Record, entry: Entry, sources: Sequence[PeerId]) -> None:
        forgotten = self._expiry.forgotten(record.claim)
        blobs = await self._room.open(upload, record, sources)
        for blob in await self._room.missing(blobs):
            await self._room.fetch(upload, blob, sources)
        async with self._shelf.changing:
            await self._expiry.forget(record.claim)
            if forgotten != self._expiry.forgotten(record.claim) or await self._room.missing(blobs):
                raise OperationError("its backups have changed meanwhile")
            history = self._shelf.history(Series.of(record))
            if not any(each.digest == entry.digest and each.source != entry.source for each in history):
                await self._shelf.add(record, entry, blobs)
                self.has_copied.set()


def _verify(items: Sequence[Mapping[str, Any]], claim: str, source: PeerId) -> dict[Entry, Record]:
    """Return the signed backups of a claim among the items of a list, with the places that their holder gives them."""
    found = {}
    for item in items:
        with suppress(ProtocolError):
            record = Record.from_json(item)
            arrival = item.get("arrival")
            place = item.get("place")
            if not isinstance(arrival, int | float) or not 0 <= arrival < MAX_PLACE:
                arrival = record.time
            if not isinstance(place, int) or place < record.time:
                place = record.time
            if record.claim == claim:
                found[Entry.of(record, arrival, min(place, MAX_PLACE), str(source))] = record
    return found
