"""Asks the agent whether a machine has held the cluster's keys. A plugin keeps that list."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_app.cli.signing import Signer
from kairos_core.errors import ControlError

PREFIX = "stolen-keys/"
"""The signed values that `record_theft` writes, and the fleet plugin reads."""


def key_holder_reason(client: ApiClient, peer: str) -> str:
    """Return why a machine has or had the keys, such as "is a former master", or "" if it is not known to."""
    return printable(_row_of(client, peer).get("reason", ""))


def record_theft(signer: Signer, peer: str, name: str) -> None:
    """Record which cluster's keys a revoked machine has, if it has any. Raises ControlError.

    The first record stays, because the cluster may be a new one when the revocation is repeated.
    """
    if peer not in signer.book.signed_values(PREFIX) and (uid := _row_of(signer.client, peer).get("uid")):
        signer.set_value(PREFIX + peer, {"name": name, "uid": uid})


def _row_of(client: ApiClient, peer: str) -> Mapping[str, str]:
    with suppress(ControlError):  # the agent may lack that plugin
        return next((row for row in client.get("key-holders")["machines"] if row["peer"] == peer), {})
    return {}
