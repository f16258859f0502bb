"""Asks whether a machine can become a master, before a command makes it one."""

from __future__ import annotations

from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import NotFoundError
from kairos_sdk.errors import OperationError


def check_new_master(client: ApiClient, peer: str, name: str) -> None:
    """Raise ControlError if a machine lacks something that the masters' settings need."""
    try:
        problem = client.get("fleet", "masters", peer, "check")["problem"]
    except NotFoundError:  # the agent lacks this plugin, or is of 0.8.0
        return
    if problem:
        raise OperationError(f"nothing was changed, because {name} could not start as a master: {problem}")
