"""The job `shares`, which shares Services between clusters. It works only on masters, and needs a second cluster."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence

from kairos_core import Finding, Job, JobHost, Severity, VpnSettings

logger = logging.getLogger(__name__)

INTERVAL = 2.0
"""Seconds between syncs. A label takes effect within two syncs; one that finds no change costs no request."""

MARK = "shares-in-use"
"""Marker file in the state directory: the cluster may contain our objects, even if the other clusters are gone."""


class Shares(Job):
    """Exports the labelled Services of this cluster, and imports those of the others."""

    def __init__(self, settings: VpnSettings | None = None) -> None:
        self._pool = (settings or VpnSettings()).pool
        self._findings: Sequence[Finding] = ()

    async def run(self, host: JobHost) -> None:
        if not (host.state_directory / MARK).exists():
            await _until_needed(host)
        from kairos_shares.sync import ShareSync  # noqa: PLC0415 - most nodes never need it

        sync = ShareSync(host, self._pool)
        async with sync.watching():
            while True:
                self._report(await sync.run())
                await asyncio.sleep(INTERVAL)

    def examine(self) -> Sequence[Finding]:
        return self._findings

    def _report(self, findings: Sequence[Finding]) -> None:
        for finding in findings:
            if finding not in self._findings:
                level = logging.INFO if finding.verdict is Severity.OK else logging.WARNING
                logger.log(level, "%s", ". ".join(filter(None, (finding.message, finding.remedy))))
        self._findings = findings


async def _until_needed(host: JobHost) -> None:
    async for _ in host.changes():
        cluster = host.me.cluster
        if host.kubeconfig and any(member.role and member.cluster != cluster for member in host.members()):
            with contextlib.suppress(OSError):  # a full disk must not stop the shares
                (host.state_directory / MARK).touch(0o600)
            return
        await asyncio.sleep(INTERVAL)
