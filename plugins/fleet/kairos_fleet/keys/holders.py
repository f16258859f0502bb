"""Keeps the list of the machines that have held the cluster's keys up to date, and describes it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core import EngineState, Finding, KairosError, PeerId, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.model import Command, FindingKind, Remedy
from kairos_fleet.backup.holdings import Holdings
from kairos_fleet.backup.masters import NEVER
from kairos_fleet.keys import theft
from kairos_fleet.restore_requests import PREFIX, Request, Task
lazy from kairos_fleet.keys.set_aside import prune_and_encrypt

logger = logging.getLogger(__name__)

CHECK = "cluster keys"
MASTER = "is a master"

_RETRY = 10.0
_LONGEST_RETRY = 3600.0
"""Seconds between attempts to encrypt. They double, since each attempt may write a whole database."""

_OLD_DATA_NOT_ENCRYPTED = FindingKind("old-data-not-encrypted", is_per_machine=True)
_KEYS_STOLEN = FindingKind("cluster-keys-stolen")


class KeyHolders:
    """The machines that have or had the CA's keys and all Secrets. It also looks after set-aside data."""

    def __init__(self, holdings: Holdings, directory: Path, cluster_uid: Callable[[], str] = str) -> None:
        self._cluster_uid = cluster_uid
        self._holdings = holdings
        self._directory = directory
        self._host = holdings.host
        self._problem = ""

    async def run(self) -> None:
        """Follow the cluster until cancelled."""
        host = self._host
        was_ready = False
        async with asyncio.TaskGroup() as tasks:
            encrypting: asyncio.Task[None] | None = None
            async for _ in host.changes():
                if host.operator is not None:  # otherwise every member can get the keys anyway
                    await self._note_recipient()
                is_ready = host.engine_state is EngineState.READY
                if is_ready and not was_ready and (encrypting is None or encrypting.done()):
                    encrypting = tasks.create_task(self._encrypt_until_done())
                was_ready = is_ready

    def rows(self) -> list[dict[str, str]]:
        """Return each machine of the list: its peer id, its name, why it is listed, and the cluster's UID."""
        seen = self._holdings.announcements
        seen.update()
        names = {member.peer: safe_name(member.name, member.peer) for member in self._host.members()}
        newest = max(seen.newest.values(), key=lambda record: record.rank, default=None)
        uid = self._cluster_uid() or (newest.snapshot.cluster_uid if newest else "")
        rows = []
        for peer, generation in self._holdings.masters.generations.items():
            past = "was given a decrypted backup" if generation == NEVER else "is a former master"
            reason = MASTER if seen.is_master(peer) else past
            rows.append({"peer": str(peer), "name": names.get(peer, peer.short), "reason": reason, "uid": uid})
        return sorted(rows, key=lambda row: row["name"])

    def examine(self) -> Sequence[Finding]:
        """Name the listed machines that are no masters, and warn if this machine's old data could not be encrypted."""
        listed = "; ".join(f"{row['name']} {row['reason']}" for row in self.rows() if row["reason"] != MASTER)
        findings = [Finding(CHECK, Severity.OK, f"not only the masters have had them: {listed}")] if listed else []
        if stolen := theft.revoked_holders(self._host.signed_values(theft.PREFIX), self._cluster_uid()):
            remedy = Remedy("only a new, empty cluster has new keys: ", Command(theft.NEW_CLUSTER))
            # A note, because the machine may only have been lost, and nothing else would end a warning.
            findings = [Finding(CHECK, Severity.NOTE, theft.describe(stolen), remedy, kind=_KEYS_STOLEN)]
        if self._problem:
            message = f"this machine's old control plane data is not encrypted: {self._problem}"
            findings.append(
                Finding(
                    CHECK,
                    Severity.WRONG,
                    message,
                    "fix the cause. The agent tries again within an hour",
                    kind=_OLD_DATA_NOT_ENCRYPTED,
                )
            )
        return findings

    async def _note_recipient(self) -> None:
        cluster = self._host.cluster
        masters = self._holdings.masters
        request = Request.from_json(self._host.signed_values(PREFIX).get(cluster.id)) if cluster else None
        if request is not None and request.task is Task.STAGE:
            with suppress(ValueError, KairosError):  # the next backup saves the list too
                if (peer := PeerId.parse(request.node)) not in masters.generations:
                    masters.add_recipient(peer)
                    self._holdings.announce()
                    await masters.save()

    async def _encrypt_until_done(self) -> None:
        delay = _RETRY
        while True:
            await self._encrypt()
            if not self._problem:
                return
            await asyncio.sleep(delay)
            delay = min(2 * delay, _LONGEST_RETRY)

    async def _encrypt(self) -> None:
        try:
            service = await self._host.engine.service() if self._host.engine else None
            if paths := await asyncio.to_thread(service.set_aside_data) if service else ():
                await prune_and_encrypt(self._host, self._directory, paths)
            self._problem = ""
        except (KairosError, OSError) as error:
            logger.error("cannot encrypt the old control plane data: %s", error)
            self._problem = str(error)
