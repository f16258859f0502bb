"""Maps EdgeVPN's buckets onto the Kairos ledger.

An EdgeVPN client may write to any bucket name. In Kairos only `values` is open to clients, so such buckets are stored
there: `dns` under `dns/KEY`, any other under `buckets/BUCKET/KEY`. The buckets of Kairos keep their policies.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import chain
from typing import Any
from urllib.parse import quote, unquote

from kairos_app.control.interface import CORE_BUCKETS, Control

Row = tuple[str, str, Any]  # bucket, key and value

DNS = "dns"

VALUES = "values"
"""The ledger's bucket that stores the buckets of EdgeVPN's clients, each under its own prefix."""

HEALTHCHECK = "healthcheck"
"""The bucket in which EdgeVPN clients look for live nodes. Computed on request, because liveness is not in the ledger.
"""

_RESERVED = {HEALTHCHECK, *CORE_BUCKETS}
"""Bucket names that clients cannot use for their own data, even while these buckets are empty."""


def all_entries(control: Control) -> Iterator[Row]:
    """Yield all ledger entries, grouped by bucket, with the bucket names and keys that EdgeVPN clients expect."""
    moved: dict[str, list[Row]] = {}
    ours = set(_RESERVED)
    for row in control.entries():
        shown = _shown(*row)
        if shown[0] != row[0]:
            moved.setdefault(shown[0], []).append(shown)
        elif row[0] != DNS:
            ours.add(row[0])
            yield row
    yield from chain.from_iterable(rows for name, rows in moved.items() if name not in ours)


def entries_of(control: Control, bucket: str) -> Iterator[Row]:
    """Yield the ledger entries of one bucket, with the bucket name and keys that EdgeVPN clients expect."""
    if bucket == HEALTHCHECK:
        now = datetime.now(UTC).isoformat(timespec="seconds")
        return ((bucket, str(machine.peer), now) for machine in control.machines() if machine.alive)
    rows = (_shown(*row) for row in control.entries(place_of(control, bucket)[0]))
    return (row for row in rows if row[0] == bucket)


def place_of(control: Control, bucket: str, key: str = "") -> tuple[str, str]:
    """Translate an EdgeVPN bucket and key to the Kairos bucket and key. Without `key`, return the key prefix."""
    if bucket == DNS:
        return VALUES, f"{DNS}/{key}"
    if bucket in _RESERVED or any(control.entries(bucket)):
        return bucket, key
    return VALUES, f"buckets/{quote(bucket, safe='')}/{key}"


def _shown(bucket: str, key: str, value: Any) -> Row:
    if bucket == VALUES:
        match key.split("/", 2):
            case ["dns", _, *_]:
                return DNS, key.partition("/")[2], value
            case ["buckets", name, rest] if unquote(name) not in (DNS, VALUES):
                return unquote(name), rest, value
    return bucket, key, value
