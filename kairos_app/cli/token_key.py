"""Fetches the key that stands in for the operator key in backups. `kairos_sdk.backup_keys` derives it."""

from __future__ import annotations

from kairos_app.api.client import ApiClient
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ControlError


def read_token_key(client: ApiClient) -> Identity:
    """Return the key that an agent or bridge derives from its token. Raises ControlError."""
    return Identity(bytes.fromhex(client.get("backup-key")["seed"]))


def find_key_of_copies(client: ApiClient) -> Identity | None:
    """Return the token's key if it authenticates the outside copy. Return None also if no agent or bridge answers.

    Every member has that key, so it does not count once the network has an operator key.
    """
    try:
        return read_token_key(client) if client.get("orders")["operator"] is None else None
    except ControlError:
        return None
