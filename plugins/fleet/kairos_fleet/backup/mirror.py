"""Copies each new backup into the directory of `p2p.backup.mirror`, and tells the other machines if that fails."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from dataclasses import asdict
from itertools import islice

from kairos_core import Finding, JobHost, KairosError, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_fleet.backup.backups import Backups
from kairos_fleet.backup.highest_retention import HighestRetention
from kairos_fleet.backup.record import Record
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.offsite.retention import CopyRetention
from kairos_sdk.offsite_owner import copy_owner
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.retention import RetentionSettings
from kairos_sdk.service.supervisor import complete_program
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

TOPIC = "fleet-mirror"
"""The topic in which a machine says why it cannot write to its `p2p.backup.mirror`."""

PRESENCE = "fleet-has-mirror"
"""The topic in which a machine says that it has a mirror. Any entry in `TOPIC` means a failure."""

RETRY = 60.0
"""Seconds between two attempts to write a copy."""

TIMEOUT = 1800.0
"""Seconds that one copy may take. A NAS that is gone can block a write forever."""

MAX_ERROR = 300
"""Characters of an error in a machine's ledger entry."""

SHOWN = 3
"""Machines whose errors the status shows."""


async def keep_mirror(backups: Backups) -> None:
    """Mirror the newest backup until cancelled. Returns at once on a machine without a mirror."""
    host = backups.host
    seen = backups.announcements
    copied = None
    publish_entry(host, PRESENCE, {"is_set": True} if backups.settings.mirror else None)
    if not backups.settings.mirror:
        _report(host, "")
        return
    holdings = backups.holdings
    highest = HighestRetention(holdings.directory / "highest-mirror-retention.json", CopyRetention(holdings.retention))
    await finish_in_thread(highest.load)
    async for _ in host.changes():
        seen.update()
        while (record := seen.best()) and record.blob != copied and any(map(seen.is_reachable, seen.holders(record))):
            try:
                await _copy(backups, record, highest.value.counts)
                await finish_in_thread(highest.note_write)
                copied = record.blob
                _report(host, "")
            except OutageError as error:  # the directory needs no repair
                logger.warning("cannot mirror the backups yet: %s", error)
            except KairosError as error:
                _report(host, str(error)[:MAX_ERROR])
                await asyncio.sleep(RETRY)
            seen.update()


def has_mirror(host: JobHost) -> bool:
    """Return True if a machine has `p2p.backup.mirror`."""
    return bool(host.cluster_entries(PRESENCE))


def mirror_findings(host: JobHost) -> list[Finding]:
    """Return a finding for each online machine whose mirror lacks the newest backup."""
    if not (entries := host.cluster_entries(TOPIC)):
        return []
    findings = []
    for each in islice((each for each in host.cluster_members() if each.alive and each.peer in entries), SHOWN):
        name = safe_name(each.name, each.peer)
        error = clean(entries[each.peer].get("error"), MAX_ERROR)
        remedy = f"repair the directory of p2p.backup.mirror on {name}. It tries again every minute"
        findings.append(
            Finding(
                "backup mirror",
                Severity.WRONG,
                f"{name} cannot mirror the backups: {error}",
                remedy,
                code="backup-mirror-failing",
                subject=name,
            )
        )
    return findings


async def _copy(backups: Backups, record: Record, once_had: RetentionSettings) -> None:
    file = await backups.fetch(record.blob, (*record.holders, record.master))
    owner = copy_owner(backups.host, record.scope)
    retention = json.dumps([asdict(backups.holdings.retention), asdict(once_had)])
    arguments = (backups.settings.mirror, json.dumps(record.to_json()), str(file), retention, owner)
    command = (sys.executable, "-P", "-m", "kairos_fleet.backup.mirror_directory", *arguments)
    code, _, errors = await complete_program(*command, timeout=TIMEOUT)
    if code:
        raise OperationError(errors.strip().rpartition("\n")[2] or f"the copy has ended with the code {code}")


def _report(host: JobHost, error: str) -> None:
    entry = {"error": error} if error else None
    if error and entry != host.cluster_entries(TOPIC).get(host.me.peer):
        logger.warning("cannot mirror the backups: %s", error)
    publish_entry(host, TOPIC, entry)
