"""Serves the commands: finds backups on other machines, and passes files to and from an export."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from kairos_core import KairosError, PeerId, ProtocolError, safe_name
from kairos_volumes.parts import Parts
from kairos_volumes.record import Record
from kairos_volumes.topics import is_online

PATIENCE = 8.0
"""Seconds for the whole list. A command must not wait long for a machine that is slow, or has just died."""

AT_ONCE = 64
"""Machines that are asked at the same time. Each open stream needs 0.6 MB of buffers."""

PAGE = 80
"""Records in one answer of a holder."""

MAX_PAGES = 100
"""Answers that one machine may use for the latest backups of all claims."""

MAX_PAGES_OF_CLAIM = 20
"""The same for one claim, which has about 60 backups from each machine that has had it."""


class Transfers:
    """`blobs` holds the files that are on their way to or from an export, for a day at most."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.blobs = parts.open_store(parts.directory / "transfers")

    async def run(self) -> None:
        await self.blobs.run()

    async def backups(self, claim: str) -> list[dict[str, Any]]:
        """Ask all machines for the backups of a claim. Without a claim, ask for the newest ones of each claim."""
        backups: list[dict[str, Any]] = (await self.search(claim))["backups"]
        return backups

    async def search(self, claim: str) -> dict[str, Any]:
        """Return `backups`, and the names of the possible holders that are `silent` although online, or `offline`."""
        host = self._parts.host
        members = {each.peer: each for each in host.members() if each.cluster == host.me.cluster}
        online = {peer for peer in members if is_online(host, peer)}
        search = _Search(self._parts, claim)
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE):
                await asyncio.gather(*(search.ask(peer) for peer in members if peer in online))
        names = {peer: safe_name(each.name, peer) for peer, each in members.items() if each.role}
        return {
            "backups": [
                {"record": record.to_json(), "holders": {str(peer): members[peer].name for peer in holders}}
                for record, holders in search.holders.items()
            ],
            "silent": sorted(name for peer, name in names.items() if peer in online and peer not in search.complete),
            "offline": sorted(name for peer, name in names.items() if peer not in online),
            "masters": sorted(map(str, host.cluster.masters)) if host.cluster else [],
        }


class _Search:
    """The `holders` of each backup that was found so far, and the machines whose list is `complete`."""

    def __init__(self, parts: Parts, claim: str) -> None:
        self.holders: dict[Record, dict[PeerId, None]] = {}
        self.complete: set[PeerId] = set()
        self._parts = parts
        self._claim = claim
        self._slots = asyncio.Semaphore(AT_ONCE)

    async def ask(self, peer: PeerId) -> None:
        skip = 0
        with suppress(KairosError):  # the machine is too old, or has just gone offline
            for _ in range(MAX_PAGES_OF_CLAIM if self._claim else MAX_PAGES):
                async with self._slots:
                    reply = await self._parts.ask(peer, {"request": "backups", "claim": self._claim, "skip": skip})
                page = reply.get("records")
                if not isinstance(page, list):
                    return
                for value in page[:PAGE]:
                    self._add(peer, value)
                if not reply.get("more"):
                    self.complete.add(peer)
                    return
                if not page:
                    return
                skip += len(page[:PAGE])

    def _add(self, peer: PeerId, value: object) -> None:
        with suppress(ProtocolError):  # one bad record must not hide the others
            record = Record.from_json(value)
            if self._claim in ("", record.claim):
                self.holders.setdefault(record, {})[peer] = None
