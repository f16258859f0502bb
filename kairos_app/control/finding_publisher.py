"""Publishes the findings that only this node can work out, so that a new bridge finds them in the ledger."""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from itertools import count

from kairos_app.control.node_report import NodeReport
from kairos_app.health.shared_findings import TOPIC, SharedFindings
from kairos_core.interfaces.job import JobHost
from kairos_core.model import Finding, Severity
from kairos_sdk.host.blocking import in_thread
from kairos_sdk.peers.entries import publish_entry

logger = logging.getLogger(__name__)

INTERVAL = 20.0
"""Seconds between two checks. A longer pause saves CPU time, and delays the report of a problem and of its end."""

AFTER_ORDER = 0.5
"""Seconds between two looks for the effect of a new order, until the next check. A shorter pause costs CPU time."""

FURTHER_EVERY = 6
"""Checks after which the further problems are looked for, while there are none. That takes ten times as long."""

_UNCHECKED = Finding("warnings", Severity.WRONG, "the agent cannot check its machine; see its log", code="check-failed")


async def publish_findings(report: NodeReport, host: JobHost) -> None:
    """Run until cancelled. An unchanged entry causes no traffic."""
    shared = SharedFindings(host.redact)
    further: list[Finding] = []
    for_bridges: list[Finding] = []
    has_failed = False
    for number in count():
        try:
            await (_wait_for_remedy(report, host, for_bridges) if for_bridges else asyncio.sleep(INTERVAL))
            disks = await in_thread(lambda _: report.measure_disks())
            if further or number % FURTHER_EVERY == 0:
                further = report.further_problems()
            problems = [*report.basic_problems(disks), *further]
            for_bridges = report.for_bridges()
            publish_entry(host, TOPIC, shared.update(problems, for_bridges, time.monotonic()))
        except Exception:  # a plugin's malformed finding must not stop the agent
            if not has_failed:
                logger.exception("cannot publish this machine's findings")
            has_failed = True
            for_bridges = []
            further = [_UNCHECKED]  # the last entry would go on saying that all is well
            publish_entry(host, TOPIC, shared.update(further, for_bridges, time.monotonic()))


async def _wait_for_remedy(report: NodeReport, host: JobHost, published: list[Finding]) -> None:
    """Wait for `INTERVAL`, or until a signed order has changed the findings. Their remedies send such orders."""
    before = report.orders_version
    with suppress(TimeoutError):
        async with asyncio.timeout(INTERVAL):
            async for _ in host.changes():
                if report.orders_version != before:
                    break
            while report.for_bridges() == published:  # noqa: ASYNC110 - findings send no events
                await asyncio.sleep(AFTER_ORDER)
