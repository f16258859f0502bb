"""Waits until a new bridge can tell a machine without power from one that has not answered yet."""

from __future__ import annotations

from kairos_app.api.client import ApiClient
from kairos_app.cli.progress import Progress

ARRIVAL_TIMEOUT = 20.0
"""The most seconds to wait until a new bridge knows which machines are offline. It usually takes seven."""


def wait_for_arrivals(client: ApiClient) -> None:
    """Return when each node is known to be online or offline, or after ARRIVAL_TIMEOUT. Raises ControlError."""
    progress = Progress(ARRIVAL_TIMEOUT)
    while _has_arriving_nodes(client) and not progress.is_over:
        progress.report("Waiting for all machines to answer")
        progress.pause()


def _has_arriving_nodes(client: ApiClient) -> bool:
    return any(each["kind"] == "node" and each.get("state") == "arriving" for each in client.status()["machines"])
