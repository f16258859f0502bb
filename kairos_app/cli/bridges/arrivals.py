"""Waits until a new bridge knows which machines are offline. Until then, they look as if they were starting."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kairos_app.cli.progress import Progress

if TYPE_CHECKING:
    from kairos_app.api.client import ApiClient
    from kairos_app.api.status import StatusDocument

ARRIVAL_TIMEOUT = 20.0
"""The most seconds to wait. It usually takes seven, and no time at all if every machine is online."""


def await_arrivals(client: ApiClient, status: StatusDocument) -> StatusDocument:
    """Return a bridge's status, or a later one in which each node is online or offline. Raises ControlError."""
    progress = Progress(ARRIVAL_TIMEOUT)
    while _has_arriving_nodes(status) and not progress.is_over:
        progress.report("Waiting for all machines to answer")
        progress.pause()
        status = client.status()
    return status


def _has_arriving_nodes(status: StatusDocument) -> bool:
    return any(each["kind"] == "node" and each["state"] == "arriving" for each in status["machines"])
