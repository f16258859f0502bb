"""Serves the commands: finds volumes and backups on other machines, and passes files to and from an export."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kairos_core import KairosError, PeerId
from kairos_volumes.parts import Parts
from kairos_volumes.record import Record
from kairos_volumes.topics import is_online

MAX_PAGES = 100
"""Answers that one machine may use for its list."""

PATIENCE = 8.0
"""Seconds that a machine may take for one answer. A command must not wait long for a machine that has just died."""


class Transfers:
    """`blobs` holds the files that are on their way to or from an export, for a day at most."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.blobs = parts.open_store(parts.directory / "transfers")

    async def run(self) -> None:
        await self.blobs.run()

    async def backups(self, claim: str) -> list[dict[str, Any]]:
        """Ask all machines for the backups of a claim. Without a claim, ask for the newest ones of each claim."""
        host, found, slots = self._parts.host, dict[Record, dict[PeerId, None]](), asyncio.Semaphore(32)

        async def collect(peer: PeerId) -> None:
            with suppress(KairosError, TimeoutError):  # the machine is too old, or has just gone offline
                async with slots:
                    for record in await self._held_by(peer, claim):
                        found.setdefault(record, {})[peer] = None

        members = {each.peer: each for each in host.members() if each.cluster == host.me.cluster}
        await asyncio.gather(*(collect(peer) for peer in members if is_online(host, peer)))
        return [
            {"record": record.to_json(), "holders": {str(peer): members[peer].name for peer in holders}}
            for record, holders in found.items()
        ]

    async def _held_by(self, peer: PeerId, claim: str) -> list[Record]:
        records: list[Record] = []
        for _ in range(MAX_PAGES):
            async with asyncio.timeout(PATIENCE):
                reply: Mapping[str, Any] = await self._parts.ask(
                    peer, {"request": "backups", "claim": claim, "skip": len(records)}
                )
            page = reply.get("records")
            records += map(Record.from_json, page if isinstance(page, list) else ())
            if not reply.get("more"):
                break
        return [record for record in records if claim in ("", record.claim)]
