"""Fetches the key that stands in for the operator key. `kairos_sdk.backup_keys` derives it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from kairos_app.api.client import ApiClient
from kairos_app.cli.operator_key import read_operator_keys
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ControlError


def read_token_key(client: ApiClient) -> Identity:
    """Return the key that an agent or bridge derives from its token. Raises ControlError."""
    return Identity(bytes.fromhex(client.get("backup-key")["seed"]))


def own_keys(client: ApiClient) -> Iterator[Identity]:
    """Yield the keys that may open something: this machine's operator keys, and the token's. Raises ConfigError."""
    yield from read_operator_keys()
    with suppress(ControlError):  # a file can be opened without an agent
        yield read_token_key(client)


def find_key_of_copies(client: ApiClient) -> Identity | None:
    """Return the token's key if it authenticates the outside copy. Return None also if no agent or bridge answers.

    Every member has that key, so it does not count once the network has an operator key.
    """
    try:
        return read_token_key(client) if client.get("orders")["operator"] is None else None
    except ControlError:
        return None
