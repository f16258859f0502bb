"""The revoked machines that have a cluster's keys, as `kairos revoke` signs them. No I/O.

    stolen-keys/PEER = {"name", "uid"}

`uid` is that of the cluster. It changes when the keys do: a restore and a rebuild keep both, and a new cluster neither.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from kairos_sdk.text import clean

PREFIX = "stolen-keys/"

NEW_CLUSTER = "kairos cluster new-generation --force"


def revoked_holders(records: Mapping[str, Any], uid: str) -> list[str]:
    """Return the names of the revoked machines that have the keys of the cluster `uid`."""
    return sorted(each["name"] or peer[-8:] for peer, each in records.items() if each["uid"] == uid)


def describe(names: Sequence[str]) -> str:
    """Return what these revoked machines can still do."""
    listed = clean(", ".join(names), 300)
    return f"whoever has the revoked {listed} has the keys of the CA, and is an admin wherever the API can be reached"


def describe_restore(names: Sequence[str]) -> str:
    """Say that a restore or a rebuild does not lock these revoked machines out."""
    advice = f"If it was stolen, start again with an empty cluster: {NEW_CLUSTER}"
    return f"A restore keeps the cluster's keys: {describe(names)}. {advice}"
