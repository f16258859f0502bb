"""Gets the reports on the applications from a master, through the peer service `apps`.

{"request": "reports", "after": KEY, "host": NAME or ""}  {"reports": […], "next": KEY, or "" on the last page}

A page starts after a key, so that the deletion of an earlier host hides no other one. A failed probe counts only
if the request has "probes": true, because `kairos open` of version 0.4.0 refuses to open a host that is down.
"""

from __future__ import annotations

import asyncio
from typing import Any

from kairos_apps.job import answer_request
from kairos_apps.listing import TOPIC, applications
from kairos_apps.report import PAGE, Report, matching
from kairos_core import Drop, JobHost, KairosError, PeerId, ProtocolError, safe_name
from kairos_sdk.errors import OperationError, UnknownServiceError
from kairos_sdk.peers.messages import ServiceClient

TOTAL_TIME = 8.0
"""Seconds for all masters together. The API's clients give up after 10 s."""

PAGE_TIME = 3.5
"""Seconds for one page, which leaves time to ask the next master if the first one hangs."""

MAX_PAGES = 200
"""Pages of one list. They hold about 20,000 hosts."""


class _OldMasterError(OperationError):
    """A master lists applications in the ledger, but does not have the peer service yet."""


async def read_reports(host: JobHost, name: str = "") -> list[Report]:
    """Return the reports on all hosts, or on those that match a name.

    If no master answers, return the ledger's applications, with the state "unknown".
    """
    try:
        async with asyncio.timeout(TOTAL_TIME):
            reports = await _ask_masters(host, name)
    except TimeoutError:
        reports = _from_ledger(host, "no master has answered in time")
    except _OldMasterError as error:
        reports = _from_ledger(host, str(error), "upgrade Kairos on the masters: kairos upgrade agent --help")
    except KairosError as error:
        reports = _from_ledger(host, str(error))
    return matching(reports, name) if name else reports


def _from_ledger(host: JobHost, reason: str, remedy: str = "kairos status") -> list[Report]:
    return [
        Report(
            host=each.host,
            reason=reason,
            remedy=remedy,
            service=each.service,
            addresses=each.addresses,
            has_certificate=each.has_certificate,
        )
        for each in applications(host)
    ]


async def _ask_masters(host: JobHost, name: str) -> list[Report]:
    """Ask the acting master, which has the results of the probes, and then the others. Raises KairosError."""
    failure = OperationError("no master is online")
    for master in host.online_masters():
        try:
            return await _ask(host, master, name)
        except (KairosError, TimeoutError) as error:
            failure = _failure_of(host, master, error)
    raise failure


def _failure_of(host: JobHost, master: PeerId, error: Exception) -> OperationError:
    known_as = next((each.name for each in host.members() if each.peer == master), "")
    title = f"the master {safe_name(known_as, master)}"
    if isinstance(error, UnknownServiceError) and master in host.published(TOPIC):  # so it has the plugin
        return _OldMasterError(f"Kairos on {title} is too old to report the state")
    return OperationError(f"{title} does not report the state: {str(error) or 'it does not answer'}")


async def _ask(host: JobHost, master: PeerId, name: str) -> list[Report]:
    client = ServiceClient(host, TOPIC)
    reports: list[Report] = []
    after: Any = ""
    async with client.keep_open():
        for _ in range(MAX_PAGES):
            request = {"request": "reports", "after": after, "host": name, "probes": True}
            async with asyncio.timeout(PAGE_TIME):
                if master == host.me.peer:
                    reply = await answer_request(host, request)
                else:
                    reply = await client.ask(master, request)
            page = reply.get("reports")
            if not isinstance(page, list) or len(page) > PAGE:
                raise ProtocolError(Drop.MALFORMED, "the list of applications")
            reports += map(Report.from_json, page)
            if not (after := reply.get("next")):
                return reports
            await asyncio.sleep(0)  # this node's own answers never wait
    raise OperationError(f"its list has more than {MAX_PAGES} pages")
