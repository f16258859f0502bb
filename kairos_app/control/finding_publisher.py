"""Publishes the findings that only this node can work out, so that a new bridge finds them in the ledger."""

from __future__ import annotations

import asyncio
import logging
import time
from itertools import count

from kairos_app.control.node_report import NodeReport
from kairos_app.health.shared_findings import TOPIC, SharedFindings
from kairos_core.interfaces.job import JobHost
from kairos_core.model import Finding
from kairos_sdk.host.blocking import in_thread
from kairos_sdk.peers.entries import publish_entry

logger = logging.getLogger(__name__)

INTERVAL = 20.0
"""Seconds between two checks. A longer pause saves CPU time, and delays the report of a problem and of its end."""

FURTHER_EVERY = 6
"""Checks after which the further problems are looked for, while there are none. That takes ten times as long."""


async def publish_findings(report: NodeReport, host: JobHost) -> None:
    """Run until cancelled. An unchanged entry causes no traffic."""
    shared = SharedFindings(host.redact)
    further: list[Finding] = []
    has_failed = False
    for number in count():
        await asyncio.sleep(INTERVAL)
        try:
            disks = await in_thread(lambda _: report.measure_disks())
            if further or number % FURTHER_EVERY == 0:
                further = report.further_problems()
            problems = [*report.basic_problems(disks), *further]
            publish_entry(host, TOPIC, shared.update(problems, report.for_bridges(), time.monotonic()))
        except Exception:  # a plugin's malformed finding must not stop the agent
            if not has_failed:
                logger.exception("cannot publish this machine's findings")
            has_failed = True
