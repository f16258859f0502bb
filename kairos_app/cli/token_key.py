"""Fetches the key that stands in for the operator key in backups. `kairos_sdk.backup_keys` derives it."""

from __future__ import annotations

from kairos_app.api.client import ApiClient
from kairos_core.crypto.identity import Identity


def read_token_key(client: ApiClient) -> Identity:
    """Return the key that an agent or bridge derives from its token. Raises ControlError."""
    return Identity(bytes.fromhex(client.get("backup-key")["seed"]))
