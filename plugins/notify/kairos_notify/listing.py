"""Describes the destinations for `kairos notify list`, from the ledger. Every member gives the same answer."""

from __future__ import annotations

import time
from typing import Any

from kairos_core import JobHost
from kairos_notify.destinations import Destination, destinations_of, muted_at
from kairos_notify.naming import NAME
from kairos_notify.quota import usual_delay
from kairos_notify.records import merge, read_failure, read_record, whole_number
from kairos_notify.reports import texts_in
from kairos_notify.senders import Sender, name_of, senders_of


def describe(host: JobHost) -> dict[str, Any]:
    """Return the answer of GET /api/v1/notify. `in_use` has the IDs for which a live machine still sends."""
    unix_now = time.time() + host.clock_offset
    entries = (entry for peer, entry in host.cluster_entries(NAME).items() if host.is_online(peer))
    return {
        "cluster": host.me.cluster,
        "time": int(unix_now),
        "destinations": [_destination(host, each) for each in destinations_of(host)],
        "muted": muted_at(host, unix_now),
        "in_use": sorted({each for entry in entries for each in texts_in(entry, "sends")}),
    }


def _destination(host: JobHost, destination: Destination) -> dict[str, Any]:
    senders = senders_of(host, destination)
    record = merge(read_record(each.entry) for each in senders)
    problems = (each.problem for each in record.open)
    limit = max((whole_number(each.entry.get("daily_limit")) for each in senders), default=0)
    return {
        "name": destination.name,
        "id": destination.id,
        "format": destination.format.value,
        "test": destination.test,
        "is_tested": record.tested == destination.test,
        "silence_after": usual_delay(destination.silence, limit) if record.has_silence else 0,
        "daily_limit": limit or None,
        "delivered": record.delivered or None,
        "senders": [_sender(host, destination, each) for each in senders],
        "problems": [
            {"code": each.code, "subject": each.subject, "machine": each.machine, "text": each.message}
            for each in problems
        ],
    }


def _sender(host: JobHost, destination: Destination, sender: Sender) -> dict[str, Any]:
    failure = read_failure(sender.entry)
    return {
        "peer": str(sender.peer),
        "name": name_of(host, sender.peer),
        "alive": sender.is_alive,
        "error": failure.reason if failure and failure.test == destination.test else "",
    }
