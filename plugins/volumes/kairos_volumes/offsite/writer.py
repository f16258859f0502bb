"""Runs the copy of the volumes on one of the machines that have `p2p.offsite`, and publishes its result."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kairos_core import KairosError, PeerId
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import with_index_key
from kairos_sdk.offsite.ownership import require_copy
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite.writer_queue import WriterQueue
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.peers.entries import publish_entry
from kairos_volumes import orders
from kairos_volumes.offsite.copying import Outcome, copy_volumes, network_time
from kairos_volumes.offsite.coverage import Coverage
from kairos_volumes.offsite.report import INTERVAL, MAX_ROWS, MAX_TEXT
from kairos_volumes.outside_claims import describe_claims
from kairos_volumes.reports import read_reports
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import HEALTH, OFFSITE, OFFSITE_CLAIMS, is_node, of_master
from kairos_volumes.volume import Report

logger = logging.getLogger(__name__)

SETTLE = 5.0
"""Seconds before a run, in which other masters announce the same destination, and a group's backups all arrive."""

SPACING = 900.0
"""Seconds after a run in which scheduled backups wait for each other. Each run lists the whole copy."""

LAST_RETRY = 3600.0
"""The longest pause after a failure. Each attempt lists the whole copy, and providers charge for that."""

PROGRESS_INTERVAL = 30.0
"""Seconds between two reports on a long upload. Each goes to all members."""

CHECK_INTERVAL = 86400.0
"""Seconds between two downloads of a random file."""


class Writer:
    """Copies when it starts, after new backups, and after `volume forget`."""

    def __init__(self, parts: SharedParts, settings: OffsiteSettings) -> None:
        self._parts = parts
        self._host = parts.host
        self._settings = with_index_key(settings, parts.host)
        self._next_check = 0.0
        self._next_progress = 0.0
        self._queue = WriterQueue(parts.host, OFFSITE, settings, longest_pause=LAST_RETRY)
        self._error: KairosError | None = None  # that of the last run
        self._known_orders: Mapping[str, Any] = {}
        self._known_reports: Mapping[tuple[PeerId, str], Report] = {}
        self._tried_nodes: set[PeerId] = set()  # those that were online for a failed run, since the last good one

    async def run(self) -> None:
        self._queue.publish(self._queue.entry)
        await self._queue.wait_for_others()
        while True:
            await self._host.wait_until(self._is_writer)
            await asyncio.sleep(SETTLE)
            if not self._is_writer():
                continue
            recent = self._recent()
            self._queue.begin()
            self._known_orders = self._orders()
            self._known_reports = self._reports()
            online = self._online_nodes()
            if await self.copy():
                self._queue.note_success()
                self._tried_nodes.clear()
                await self._rest(INTERVAL, recent)
            else:
                self._tried_nodes |= online
                await self._rest(self._queue.fail(self._error), recent)

    async def copy(self) -> bool:
        """Make one run, and publish its result. Return True if nothing is left to copy."""
        settings = self._settings
        check = time.monotonic() >= self._next_check
        self._next_progress = time.monotonic() + PROGRESS_INTERVAL
        self._error = None
        try:
            destination = Destination.from_settings(settings)
            async with Store(destination, limit_mbit=settings.limit_mbit, clock=self._clock) as store:
                if self._queue.entry.keys() & {"complete", "oldest"}:
                    await require_copy(store)
                outcome = await copy_volumes(
                    self._parts,
                    settings,
                    store,
                    check=check,
                    report=self._publish_coverage,
                    on_upload=self._note_upload,
                )
        except KairosError as error:
            text = str(error)[:MAX_TEXT]
            if text != self._queue.entry.get("error"):
                logger.warning("cannot copy the volumes out of the cluster: %s", text)
            self._publish({**self._queue.entry, "error": text, "progress": ""})
            self._error = error
            return False
        if check and not outcome.unreadable:
            self._next_check = time.monotonic() + CHECK_INTERVAL
        self._publish_claims(outcome)
        self._publish({"complete": self._now(), **_describe(outcome)})
        return not outcome.failed

    async def _rest(self, seconds: float, recent: int) -> None:
        """Wait for the next run. A new volume and the operator's orders start it at once.

        After a failure, so does the first return of each node: it may hold the backup that the copy lacks.
        """
        # With `keep_all`, each index stays and names every backup, so their bytes grow with the square of the runs.
        spacing = seconds if self._settings.keep_all else min(seconds, SPACING)
        earliest = asyncio.get_running_loop().time() + spacing
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds) as timeout:
                async for _ in self._host.changes():
                    if self._recent() > recent or self._orders() != self._known_orders:
                        return
                    if self._tried_nodes and self._online_nodes() - self._tried_nodes:
                        return
                    recent = self._recent()
                    for key, report in self._reports().items():
                        known = self._known_reports.get(key, Report())
                        if report.order != known.order:
                            return
                        if report.time != known.time:
                            timeout.reschedule(earliest)

    def _online_nodes(self) -> set[PeerId]:
        peers = (each.peer for each in self._host.cluster_members())
        return {peer for peer in peers if is_node(self._host, peer) and self._host.is_online(peer)}

    def _reports(self) -> dict[tuple[PeerId, str], Report]:
        """Return each node's report on each of its volumes."""
        reports: dict[tuple[PeerId, str], Report] = {}
        for peer, entry in read_reports(self._host).items():
            if is_node(self._host, peer):
                reports |= {(peer, key): Report.from_json(value) or Report() for key, value in entry.items()}
        return reports

    def _recent(self) -> int:
        """Return the number of volumes with a recent backup."""
        count = of_master(self._host, HEALTH)[1].get("recent")
        return count if isinstance(count, int) else 0

    def _orders(self) -> Mapping[str, Any]:
        return orders.signed_values(self._host, orders.key(self._host.me.cluster, "expire/"))

    def _is_writer(self) -> bool:
        return self._queue.writer() == self._parts.me

    def _publish(self, result: dict[str, Any]) -> None:
        self._queue.publish({**result, "time": self._now()})

    def _note_upload(self, progress: str, has_stored_file: bool) -> None:
        if time.monotonic() >= self._next_progress and progress != self._queue.entry.get("progress"):
            self._next_progress = time.monotonic() + PROGRESS_INTERVAL
            self._publish({**self._queue.entry, "progress": progress[:MAX_TEXT]})
        if has_stored_file:
            self._queue.note_success()
            entry = self._queue.entry
            if entry.get("progress") and entry.get("error"):  # it would last as long as the upload
                self._publish({**entry, "error": ""})

    def _publish_coverage(self, coverage: Coverage) -> None:
        self._publish({**self._queue.entry, **coverage._asdict()})

    def _publish_claims(self, outcome: Outcome) -> None:
        copy = {"cluster_uid": outcome.cluster_uid, "keeps_all": self._settings.keep_all}
        publish_entry(self._host, OFFSITE_CLAIMS, {**copy, "time": self._now(), **describe_claims(outcome.claims)})

    def _clock(self) -> float:
        return network_time(self._parts)

    def _now(self) -> int:
        return int(self._clock())


def _describe(outcome: Outcome) -> dict[str, Any]:
    """Return the fields of a ledger entry. The claims whose copy is oldest come first."""
    claims = sorted(outcome.failed, key=lambda claim: outcome.copied.get(claim, 0))
    failed = [[claim, outcome.copied.get(claim, 0), outcome.failed[claim][:MAX_TEXT]] for claim in claims]
    damaged = [[claim, count] for claim, count in sorted(outcome.damaged.items())]
    return {
        **outcome.coverage._asdict(),
        "failed": failed[:MAX_ROWS],
        "damaged": damaged[:MAX_ROWS],
        "more": len(failed[MAX_ROWS:]) + len(damaged[MAX_ROWS:]),
        "invalid_index": outcome.invalid_index,
        "unreadable": outcome.unreadable[:MAX_TEXT],
        "undeleted": outcome.undeleted[:MAX_TEXT],
    }
