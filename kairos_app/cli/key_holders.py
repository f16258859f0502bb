"""Asks the agent whether a machine has held the cluster's keys. A plugin keeps that list."""

from __future__ import annotations

from contextlib import suppress

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_core.errors import ControlError


def key_holder_reason(client: ApiClient, peer: str) -> str:
    """Return why a machine has or had the keys, such as "is a former master", or "" if it is not known to."""
    with suppress(ControlError):  # an older agent, or one without that plugin
        for row in client.get("key-holders")["machines"]:
            if row["peer"] == peer:
                return printable(row["reason"])
    return ""
