"""Runs the copy of the volumes on one of the machines that have `p2p.offsite`, and publishes its result."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import time
from contextlib import suppress
from typing import Any

from kairos_core import KairosError
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_volumes.offsite.copying import Outcome, copy_volumes, network_time
from kairos_volumes.offsite.report import INTERVAL, MAX_ROWS, MAX_TEXT, is_writer
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.topics import HEALTH, OFFSITE, of_master, publish_entry

logger = logging.getLogger(__name__)

SETTLE = 5.0
"""Seconds before a run, in which other masters announce the same destination, and a group's backups all arrive."""

FIRST_RETRY = 30.0
"""Seconds until a run that has failed is repeated. Each further failure doubles this."""

LAST_RETRY = 3600.0
"""The longest pause after a failure. Each attempt lists the whole copy, and providers charge for that."""

CHECK_INTERVAL = 86400.0
"""Seconds between two downloads of a random file."""


class Writer:
    """Copies when it starts, every six hours, and when one more volume has got a backup."""

    def __init__(self, parts: SharedParts, settings: OffsiteSettings) -> None:
        self._parts = parts
        self._host = parts.host
        self._settings = settings
        self._next_check = 0.0
        self._place = hashlib.sha256(repr((settings.destination, settings.endpoint)).encode()).hexdigest()[:16]

    async def run(self) -> None:
        if self._entry().get("place") != self._place:
            publish_entry(self._host, OFFSITE, {"place": self._place, "since": self._now()})
        retry = FIRST_RETRY
        while True:
            await self._host.wait_until(self._is_writer)
            await asyncio.sleep(SETTLE)
            if not self._is_writer():
                continue
            recent = self._recent()
            if await self.copy():
                retry = FIRST_RETRY
                await self._rest(INTERVAL, recent)
            else:
                await self._rest(retry, recent)
                retry = min(2 * retry, LAST_RETRY)

    async def copy(self) -> bool:
        """Make one run, and publish its result. Return True if nothing is left to copy."""
        settings = self._settings
        check = time.monotonic() >= self._next_check
        try:
            destination = Destination.from_settings(settings)
            async with Store(destination, limit_mbit=settings.limit_mbit, clock=self._clock) as store:
                outcome = await copy_volumes(self._parts, settings, store, check=check)
        except KairosError as error:
            text = str(error)[:MAX_TEXT]
            if text != self._entry().get("error"):
                logger.warning("cannot copy the volumes out of the cluster: %s", text)
            self._publish({**self._entry(), "error": text})
            return False
        if check:
            self._next_check = time.monotonic() + CHECK_INTERVAL
        self._publish({"complete": self._now(), **_describe(outcome)})
        return not outcome.failed

    async def _rest(self, seconds: float, recent: int) -> None:
        """Wait for the next run. A new volume must not stay without a copy for six hours."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                async for _ in self._host.changes():
                    if self._recent() > recent:
                        return
                    recent = self._recent()

    def _recent(self) -> int:
        """Return the number of volumes with a recent backup."""
        count = of_master(self._host, HEALTH)[1].get("recent")
        return count if isinstance(count, int) else 0

    def _is_writer(self) -> bool:
        return is_writer(self._host, self._place)

    def _entry(self) -> dict[str, Any]:
        return dict(self._host.published(OFFSITE).get(self._parts.me, {}))

    def _publish(self, result: dict[str, Any]) -> None:
        since = self._entry().get("since", self._now())
        publish_entry(self._host, OFFSITE, {**result, "place": self._place, "since": since, "time": self._now()})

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
        "failed": failed[:MAX_ROWS],
        "damaged": damaged[:MAX_ROWS],
        "more": len(failed[MAX_ROWS:]) + len(damaged[MAX_ROWS:]),
        "invalid_index": outcome.invalid_index,
        "undeleted": outcome.undeleted[:MAX_TEXT],
    }
