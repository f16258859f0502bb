"""Gives other members copies of a master's backups, checks that they keep them, and replaces lost copies."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from dataclasses import replace

from kairos_core import KairosError, Member, PeerId, TransportError, safe_name
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.policy import COPIES, may_hold_offsite, needs_offsite_copy, rank_holders
from kairos_fleet.backup.record import MAX_HOLDERS, Record
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.messages import TIMEOUT, ask

logger = logging.getLogger(__name__)

SLOWEST_LINK = 100_000
"""Bytes per second that a holder must reach. A slower transfer resumes at the next attempt."""

FIRST_RETRY = 5.0
"""Seconds until a member that failed to take a copy is asked again. The pause doubles with each failure."""

LAST_RETRY = 1800.0
"""Seconds at which that pause stops growing."""

URGENT_RETRY = 60.0
"""The longest pause while the newest backup has no copy at all."""


class Copier:
    """Copies this master's backups to other machines."""

    def __init__(self, holdings: Holdings, inventory: Inventory) -> None:
        self.error = ""
        """Why the newest backup has no copy, after repeated failures."""
        self._host = holdings.host
        self._blobs = holdings.blobs
        self._catalogue = holdings.catalogue
        self._inventory = inventory
        self._save = holdings.save
        self._retries: dict[tuple[PeerId, bool], tuple[float, float]] = {}  # (pause, since); also by "is the newest"
        self._unreliable: set[PeerId] = set()
        self._audited = self._offsite_checked = ""

    async def step(self) -> bool:
        """Try to create one missing copy of a backup. Return False if there is nothing to do now. Raises FleetError."""
        me = self._host.identity.peer_id
        own = [record for record in self._catalogue.records() if record.master == me]
        if not own:
            return False
        if len(own) > 1 and self._audited != own[1].blob.digest:
            self._audited = own[1].blob.digest
            await self._audit(own[1])
            return True
        for record, member in self._wanted(own):
            is_newest = record is own[0]
            if self._is_due(record, member, is_newest=is_newest):
                await self._copy(record, member, is_newest=is_newest)
                return True
        return False

    def _is_due(self, record: Record, member: Member, *, is_newest: bool) -> bool:
        pause, since = self._retries.get((member.peer, is_newest), (0.0, 0.0))
        if is_newest and not self._count(record, is_newest=True):
            pause = min(pause, URGENT_RETRY)
        return since + pause <= time.monotonic()

    def _wanted(self, own: list[Record]) -> Iterator[tuple[Record, Member]]:
        """Yield the backups that need another copy, most important first, with the machines that could store them."""
        host = self._host
        newest = own[0]
        lacking = [record for record in own if self._count(record, is_newest=record is newest) < COPIES]
        if not lacking and self._offsite_checked == newest.blob.digest:
            return
        me = host.me
        cluster = host.cluster
        machines = self._inventory.machines()
        able = {peer for peer, machine in machines.items() if machine.holds_backups and peer != me.peer}
        members = [member for member in host.members() if member.peer in able and member.alive] if able else []
        previous = {peer for record in own for peer in record.holders}
        ranked = rank_holders(me, members, previous, cluster.masters if cluster else ())
        ranked.sort(key=lambda member: member.peer in self._unreliable)
        offsite = may_hold_offsite(me, ranked)
        wanted = [(record, ranked) for record in lacking]
        if needs_offsite_copy(newest, own, {member.peer for member in offsite}):
            wanted.insert(int(newest in lacking), (newest, offsite))
        else:
            self._offsite_checked = newest.blob.digest
        for record, candidates in wanted:
            others = [member for member in candidates if member.peer not in record.holders]
            if others and self._blobs.store.has(record.blob):
                yield from ((record, member) for member in others)

    def _count(self, record: Record, *, is_newest: bool) -> int:
        """Count a backup's copies. For older backups, a machine that is off for some hours still counts."""
        return sum(
            self._host.is_member(peer) and (self._host.is_alive(peer) or not is_newest) for peer in record.holders
        )

    async def _copy(self, record: Record, member: Member, *, is_newest: bool) -> None:
        holders = (*filter(self._host.is_member, record.holders), member.peer)[-MAX_HOLDERS:]
        signed = replace(record, holders=holders).sign(self._host.identity)
        place = (member.peer, is_newest)
        try:
            request = {"request": "hold", "record": signed.to_json()}
            await ask(self._host, member.peer, request, TIMEOUT + record.blob.size / SLOWEST_LINK)
            await self._blobs.check_sample(record.blob, member.peer)
        except KairosError as error:
            reason = f"{safe_name(member.name, member.peer)} cannot hold it: {error}"
            pause = min(2 * self._retries[place][0], LAST_RETRY) if place in self._retries else FIRST_RETRY
            self._retries[place] = pause, time.monotonic()
            logger.info("backup %s: %s", record.id, reason)
            if is_newest and pause > 2 * FIRST_RETRY and not self._count(record, is_newest=True):
                self.error = reason
            return
        self._retries.pop(place, None)
        self.error = "" if is_newest else self.error
        await self._save(signed)

    async def _audit(self, record: Record) -> None:
        """Check that machines still have the previous backup. A machine that lost its copy is chosen last."""
        lost = set()
        for peer in (
            filter(self._host.is_alive, record.holders) if await self._blobs.store.is_intact(record.blob) else ()
        ):
            try:
                await self._blobs.check_sample(record.blob, peer)
                self._unreliable.discard(peer)
            except KairosError as error:
                logger.warning("backup %s: the copy on the machine %s failed a check: %s", record.id, peer.short, error)
                self._unreliable.add(peer)
                if not isinstance(error, TransportError):
                    lost.add(peer)
        if lost:
            holders = tuple(peer for peer in record.holders if peer not in lost)
            await self._save(replace(record, holders=holders).sign(self._host.identity))
