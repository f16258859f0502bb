"""Lets a job on a master ask for a backup of the cluster, after a change that a restore must not undo.

The request is this master's ledger entry, so it outlasts a restart. The job that takes backups withdraws it.
"""

from __future__ import annotations

import secrets

from kairos_core import JobHost
from kairos_sdk.peers.entries import publish_entry

TOPIC = "backup-requests"
"""The topic in which a master asks for a backup of the cluster, as after the move of a volume."""


def request_backup(host: JobHost) -> None:
    """Ask this master for a backup that begins after this call."""
    publish_entry(host, TOPIC, {"id": secrets.token_hex(8)})


def pending_request(host: JobHost) -> object:
    """Return the ID of this master's latest request, or None."""
    return host.published(TOPIC).get(host.identity.peer_id, {}).get("id")


def withdraw_request(host: JobHost, served: object) -> None:
    """Withdraw the request that was pending when a backup began, unless a later one has replaced it."""
    if served is not None and pending_request(host) == served:
        publish_entry(host, TOPIC, None)
