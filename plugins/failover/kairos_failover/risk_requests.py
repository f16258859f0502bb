"""Asks a master what the loss of a machine would stop, through the peer service `failover`.

{"request": "risks", "machine": NAME or ""}  {"findings": [{"verdict", "message", "remedy", "code", …}]}
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from kairos_core import Drop, Finding, JobHost, KairosError, PeerId, ProtocolError, Severity
from kairos_failover.job import answer_request
from kairos_failover.risks import CHECK, MAX_OF_MACHINE
from kairos_failover.settings import NAME
from kairos_sdk.findings import read_details
from kairos_sdk.peers.masters import ask_a_master
from kairos_sdk.peers.messages import Message, ServiceClient
from kairos_sdk.text import clean

TOTAL_TIME = 8.0
"""Seconds for all masters together. The API's clients give up after 10 s."""

MAX_TEXT = 1600
"""Characters of a message or a remedy."""

logger = logging.getLogger(__name__)


async def read_findings(host: JobHost, machine: str) -> list[Finding]:
    """Return the findings of the first master that answers, or none: other findings say why no master does."""
    request = {"request": "risks", "machine": machine}

    async def ask(master: PeerId) -> list[Finding]:
        if master == host.me.peer:
            return _findings_in(await answer_request(host, request))
        return _findings_in(await ServiceClient(host, NAME).ask(master, request))

    try:
        return await ask_a_master(host, ask, "say what a loss would stop", timeout=TOTAL_TIME)
    except KairosError as error:
        logger.debug("%s", error)
        return []


def _findings_in(reply: Message) -> list[Finding]:
    listed = reply.get("findings")
    if not isinstance(listed, list) or not all(isinstance(each, Mapping) for each in listed):
        raise ProtocolError(Drop.MALFORMED, "the list of findings")
    return list(map(_finding_in, listed[: MAX_OF_MACHINE + 1]))


def _finding_in(document: Message) -> Finding:
    """A loss that has not happened is never wrong, whatever a master says."""
    verdict = Severity.OK if document.get("verdict") == Severity.OK.value else Severity.NOTE
    remedy = clean(document.get("remedy"), MAX_TEXT)
    return Finding(CHECK, verdict, clean(document.get("message"), MAX_TEXT), remedy, **read_details(document, remedy))
