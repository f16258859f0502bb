"""Serves the commands: finds backups on other machines, and passes files to and from an export."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from kairos_core import KairosError, Member, PeerId, ProtocolError
from kairos_core.cluster.machine_names import safe_name
from kairos_core.errors import UnknownServiceError
from kairos_volumes.holding.listing import pages
from kairos_volumes.record import Record
from kairos_volumes.settings import NAME
from kairos_volumes.shared_parts import SharedParts

PATIENCE = 8.0
"""Seconds for the whole list. A command must not wait long for a machine that is slow, or has just died."""

FAR_PATIENCE = 25.0
"""The same for a machine at another site. A busy line delays each of several round trips by seconds.
It is below the API client's timeout."""

AT_ONCE = 64
"""Machines that are asked at the same time. Each open stream needs 0.6 MB of buffers."""


class Transfers:
    """`blobs` holds the files that are on their way to or from an export, for a day at most."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self.blobs = parts.open_store(parts.host.files_directory / NAME / "transfers")

    async def run(self) -> None:
        await self.blobs.run()

    async def backups(self, claim: str) -> list[dict[str, Any]]:
        """Ask all machines for the backups of a claim. Without a claim, ask for the newest ones of each claim."""
        backups: list[dict[str, Any]] = (await self.search(claim))["backups"]
        return backups

    async def search(self, claim: str) -> dict[str, Any]:
        """Return `backups`, and the names of the possible holders that are `silent` although online, or `offline`."""
        host = self._parts.host
        members = {each.peer: each for each in host.cluster_members()}
        online = {peer for peer in members if host.is_online(peer)}
        search = _Search(self._parts, claim)
        await asyncio.gather(*(search.ask(member) for peer, member in members.items() if peer in online))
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

    def __init__(self, parts: SharedParts, claim: str) -> None:
        self.holders: dict[Record, dict[PeerId, None]] = {}
        self.complete: set[PeerId] = set()
        self._parts = parts
        self._claim = claim
        self._slots = asyncio.Semaphore(AT_ONCE)

    async def ask(self, member: Member) -> None:
        me = self._parts.host.me
        is_far = bool(member.location) and not me.is_near(member)
        try:
            async with asyncio.timeout(FAR_PATIENCE if is_far else PATIENCE), self._slots:
                async for reply in pages(self._parts, member.peer, self._claim):
                    for value in reply["records"]:
                        self._add(member.peer, value)
        except UnknownServiceError:
            pass  # a machine without this plugin holds no backups
        except KairosError, TimeoutError:  # the machine is too slow, or has just gone offline
            return
        self.complete.add(member.peer)

    def _add(self, peer: PeerId, value: object) -> None:
        with suppress(ProtocolError):  # one bad record must not hide the others
            record = Record.from_json(value)
            if self._claim in ("", record.claim):
                self.holders.setdefault(record, {})[peer] = None
