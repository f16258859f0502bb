"""One node's backup service: lists and fetches backups, stores copies, and takes backups if the node is a master."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core import Finding, KairosError, PeerId, Severity, Stream
from kairos_core.cluster.machine_names import safe_name
from kairos_core.crypto.identity import is_signed_by
from kairos_core.model import FindingKind
from kairos_fleet.backup.health import GRACE, Health
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.record import Listed, Record, request_to_sign
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.messages import Message, ask, number
from kairos_fleet.restore_requests import TOPIC as RESTORE_TOPIC
from kairos_fleet.settings import BackupSettings
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError
from kairos_sdk.text import clean
from kairos_sdk.transfers.retry import MAX_OUTAGE

if TYPE_CHECKING:
    from kairos_fleet.backup.master import MasterDuties

logger = logging.getLogger(__name__)

LIST_TIMEOUT = 6.0
"""Seconds that a listing of the backups waits for other machines."""

MAX_ASKED = 16
"""Machines that a listing asks, so that its cost does not grow with the cluster."""

_SEE_STATUS = ". See: kairos status"

MAX_RECORDS = 64
"""Records in one machine's answer. The signature of each must be verified."""

MAX_PAGES = 20
"""Answers that one machine may use for its records. That is enough for the longest `p2p.retention`."""

COPY_TIMEOUT = 30.0
"""Seconds for which the answer to a request for a backup waits for its copies."""

CREATE_TIMEOUT = 1900.0
"""Seconds to wait for a master's answer to such a request: longer than the master's own limit."""

_BACKUP_NO_ROOM = FindingKind("backup-no-room", is_per_machine=True)


class Backups:
    """The backups of this node's cluster. `handlers` answer the requests of peers."""

    def __init__(self, holdings: Holdings, inventory: Inventory, settings: BackupSettings) -> None:
        self.holdings = holdings
        self.inventory = inventory
        self.settings = settings
        self.host = holdings.host
        self.blobs = holdings.blobs
        self.catalogue = holdings.catalogue
        self.announcements = holdings.announcements
        self.handlers = {"records": self._serve_records, "hold": self._serve_hold, "create": self._serve_create}
        self._duties: MasterDuties | None = None
        self._started = time.monotonic()
        self._refused: tuple[Record, str] | None = None

    async def run(self) -> None:
        """Watch for other machines' new backups, and take backups while this node is a master, until cancelled."""
        seen = self.announcements
        version = -1
        duties: asyncio.Task[None] | None = None
        async with asyncio.TaskGroup() as tasks:
            async for _ in self.host.changes():
                seen.update()
                if seen.version == version:
                    continue
                version = seen.version
                is_master = seen.is_master(self.host.identity.peer_id)
                if is_master and duties is None:
                    duties = tasks.create_task(self._master_duties().run())
                elif duties is not None and not is_master:
                    duties.cancel()
                    duties = None
                await self.holdings.follow()

    async def create(self, *, final: bool = False) -> tuple[Record, str]:
        """Take a backup on this master, and return its metadata and its decryption key. Raises KairosError.

        With `final`, the API server stops first (`Datastore.final_snapshot`). The copies follow in the background.
        """
        return await self._master_duties().create(final=final)

    async def note_passed_test(self) -> None:
        """Show in the status that a backup has passed `kairos backup test` on this master."""
        await self._master_duties().note_passed_test()

    async def request(
        self, after: int, signature: str = "", *, is_manual: bool = True, accepts: bool = False
    ) -> Record:
        """Ask a master for a backup, and wait for its copies; see `record.request_to_sign`. Raises OperationError."""
        seen = self.announcements
        me = self.host.me.peer
        seen.update()
        request = {
            "request": "create",
            "after": after,
            "signature": signature,
            "is_manual": is_manual,
            "accept": accepts,
        }
        problems = []
        for peer in sorted(self.host.online_masters(), key=lambda peer: (peer != me, peer not in seen.newest)):
            try:
                answer = self._create_for(me, request) if peer == me else ask(self.host, peer, request, CREATE_TIMEOUT)
                return Record.from_json((await answer).get("record"))
            except KairosError as error:
                problems.append(f"{self._names([peer])[0]}: {error}".removesuffix(_SEE_STATUS))
        reason = "; ".join(problems).rstrip(".") or "no master answers"
        raise OperationError(f"cannot take a backup: {reason}{_SEE_STATUS}")

    async def listing(self) -> list[Listed]:
        """Ask the masters and the machines with copies for their backups. Return the valid ones, newest first."""
        seen = self.announcements
        me = self.host.me.peer
        seen.update()
        # Any member can repeat a master's announcement, so the machines that a master has named go first.
        named = {peer for record in seen.newest.values() for peer in (record.master, *record.holders)}
        named.update(seen.cluster.masters if seen.cluster else ())  # an announcement may still be on its way
        others = [peer for peer in named | seen.newest.keys() if peer != me and seen.is_reachable(peer)]
        asked = sorted(others, key=lambda peer: (peer not in named, not seen.is_master(peer), peer))[:MAX_ASKED]
        held = dict(zip(asked, await asyncio.gather(*map(self._records_of, asked)), strict=True))
        held[me] = self.holdings.held()
        copies: dict[Blob, dict[PeerId, Record]] = {record.blob: {} for record in seen.newest.values()}
        records = {record.blob: record for record in seen.newest.values()}
        for peer, record in ((peer, record) for peer, found in held.items() for record in found):
            copies.setdefault(record.blob, {})[peer] = record
            known = records.get(record.blob)
            # After a master has taken over a former master's backup, some holders still have the first record.
            if known is None or (peer == record.master and (seen.is_master(peer) or not seen.is_master(known.master))):
                records[record.blob] = record
        names = self._member_names()
        listed = []
        for blob, record in sorted(records.items(), key=lambda item: item[1].rank, reverse=True):
            confirmed = {peer for each in (record, *copies[blob].values()) for peer in (each.master, *each.holders)}
            peers = tuple(sorted(confirmed & copies[blob].keys(), key=lambda peer: names.get(peer, "")))
            listed.append(Listed(record, peers, tuple(names.get(peer, peer.short) for peer in peers)))
        return listed

    async def fetch(self, blob: Blob, sources: Iterable[PeerId] = (), *, max_outage: float = MAX_OUTAGE) -> Path:
        """Return the path of a verified backup file, and download the file first if needed. Raises OperationError.

        The file comes from the peers in `sources`, or from any machine that stores backups. A download that has begun
        waits `max_outage` seconds for a lost connection.
        """
        self.announcements.update()
        announcers = sorted(filter(self.announcements.is_reachable, self.announcements.newest))[:MAX_ASKED]
        return await self.blobs.download(blob, [*sources, *announcers], max_outage=max_outage)

    async def check_copies(self, listed: Listed) -> list[tuple[str, str]]:
        """Verify each copy of a backup. Return each storing machine's name with its error, or "" for a good copy."""
        record = listed.record
        problems = []
        peers = list(dict.fromkeys((*listed.copies, record.master, *record.holders)))
        for peer in peers:
            try:
                if not self.announcements.is_reachable(peer):
                    raise OperationError("the machine does not answer")
                if peer != self.host.me.peer:
                    await self.blobs.check_copy(record.blob, peer, max_outage=MAX_OUTAGE)
                elif not await self.blobs.store.is_intact(record.blob):
                    raise OperationError("the machine's copy of the backup is missing or does not match the hash")
                problems.append("")
            except KairosError as error:
                problems.append(str(error))
        return list(zip(self._names(peers), problems, strict=True))

    def health(self) -> Health:
        """Return the state of the backups, from the ledger alone."""
        seen = self.announcements
        seen.update()
        entries = {peer: entry for peer, entry in seen.of_masters.items() if seen.is_reachable(peer)}
        if not entries and not seen.newest:
            return Health(now=time.time())
        newest = seen.best()
        machines = self.inventory.machines()
        holders = list(filter(seen.is_reachable, seen.holders(newest))) if newest else []
        master = newest.master if newest else None
        is_current = newest and seen.cluster and newest.generation == seen.cluster.generation  # a restore ends a break
        # After a day offline, a machine has no inventory, but the cluster still expects it.
        reports = self.host.cluster_entries("master-reports")
        has_expired = any(reports.get(peer, {}).get("expired") for peer in entries)
        able = [peer for peer, machine in machines.items() if machine.holds_backups and peer != master]

        def name(peer: PeerId) -> str:
            return machines[peer].name if peer in machines else peer.short

        errors = (f"{name(peer)}: {text}" for peer, each in entries.items() if (text := clean(each.get("error"), 400)))
        return Health(
            now=time.time(),
            newest=newest,
            data_break=newest.data_break if newest and is_current else None,
            copies=sorted(name(peer) for peer in holders if peer != master),
            error=next(errors, ""),
            copy_error=clean(entries.get(master, {}).get("copy_error"), 400) if master else "",
            tested=max((at for e in seen.of_masters.values() if type(at := e.get("tested")) is int), default=0),
            is_external=any(entry.get("external") is True for entry in entries.values()),
            is_reachable=bool(holders),
            is_expected=any(entry.get("interval") for entry in entries.values()),
            is_enabled=self.settings.enable and not (entries and not any(e.get("interval") for e in entries.values())),
            is_starting=self.host.engine is not None and time.monotonic() < self._started + GRACE,
            has_ready_master=self._has_ready_master(),
            has_other_machines=has_expired or bool(able),
            offline=() if any(map(seen.is_reachable, able)) else sorted(map(name, able))[:5],
        )

    def _has_ready_master(self) -> bool:
        entries = self.host.cluster_entries(RESTORE_TOPIC)
        # A master without an entry is about to publish one.
        return any(peer not in entries or entries[peer].get("is_ready") for peer in self.host.online_masters())

    def examine(self) -> list[Finding]:
        """Return a finding if this machine had no room for a copy of the newest backup."""
        if self._refused is None:
            return []
        (record, reason) = self._refused
        newest = self.announcements.best()
        if (newest is not None and newest.rank > record.rank) or self.blobs.store.has(record.blob):
            return []
        remedy = "make room, or set p2p.backup.hold to false on this machine"
        return [
            Finding(
                "backup copy",
                Severity.NOTE,
                f"this machine cannot hold the newest backup: {reason}",
                remedy,
                kind=_BACKUP_NO_ROOM,
            )
        ]

    def _master_duties(self) -> MasterDuties:
        if self._duties is None:
            from kairos_fleet.backup.master import MasterDuties  # noqa: PLC0415 - only masters need it

            self._duties = MasterDuties(self.holdings, self.inventory, self.settings, self.listing)
        return self._duties

    async def _records_of(self, peer: PeerId) -> list[Record]:
        records: list[Record] = []
        with suppress(KairosError, TimeoutError):
            async with asyncio.timeout(LIST_TIMEOUT):
                for page in range(MAX_PAGES):
                    answer = await ask(self.host, peer, {"request": "records", "skip": page * MAX_RECORDS})
                    if isinstance(values := answer.get("records"), list):
                        records += filter(None, map(self.announcements.valid, values[:MAX_RECORDS]))
                    if not answer.get("more"):
                        break
        return records

    async def _serve_records(self, stream: Stream, request: Message) -> Message:
        rest = self.holdings.held()[number(request, "skip") if "skip" in request else 0 :]
        return {"records": [record.to_json() for record in rest[:MAX_RECORDS]], "more": len(rest) > MAX_RECORDS}

    async def _serve_hold(self, stream: Stream, request: Message) -> Message:
        seen = self.announcements
        seen.update()
        if not seen.is_master(stream.peer):
            raise OperationError("the request was refused: only a master can store a backup on this machine")
        if not self.settings.hold:
            raise OperationError("the machine stores no backups, because its p2p.backup.hold is false")
        record = seen.valid(request.get("record"))
        if record is None or record.master != stream.peer:
            raise OperationError("the metadata of the backup is not valid")
        try:
            self.catalogue.make_room(record)
        except OperationError as error:
            if self._refused is None or record.rank > self._refused[0].rank:
                logger.warning("cannot hold a copy of the backup %s: %s", record.id, error)
                self._refused = record, str(error)
            raise
        await self.blobs.fetch(record.blob, (record.master, *record.holders), is_temporary=False)
        await self.holdings.save(record)
        return {}

    async def _serve_create(self, stream: Stream, request: Message) -> Message:
        return await self._create_for(stream.peer, request)

    async def _create_for(self, caller: PeerId, request: Message) -> Message:
        """Take a requested backup. New backups make old ones expire, so a worker must not be able to request them."""
        after = number(request, "after")
        operator = self.host.operator
        self.announcements.update()
        if operator is not None and not self.announcements.is_master(caller):
            signature = b""
            with suppress(ValueError, TypeError):
                signature = bytes.fromhex(request.get("signature", ""))
            if not is_signed_by(operator, request_to_sign(self.holdings.scope, after), signature):
                raise OperationError(
                    "the request needs the operator key. Run the command on the machine that has that key, or on a "
                    "master"
                )
        duties = self._master_duties()
        is_manual = request.get("is_manual") is not False
        record, _ = await duties.create(after=after, is_manual=is_manual, accepts=request.get("accept") is True)
        await duties.wait_for_copies(COPY_TIMEOUT)
        return {"record": record.to_json()}

    def _member_names(self) -> dict[PeerId, str]:
        return {member.peer: safe_name(member.name, member.peer) for member in self.host.cluster_members()}

    def _names(self, peers: Iterable[PeerId]) -> list[str]:
        names = self._member_names()
        return [names.get(peer, peer.short) for peer in peers]
