"""Identities and signed records for unit tests of the plugin `volumes`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from kairos_volumes.orders import Restore
from kairos_volumes.record import Record

from kairos_core import Identity
from kairos_sdk.blobs.store import Blob


def identity(number: int) -> Identity:
    """Return the same identity for the same number."""
    return Identity(bytes([number]) * 32)


def signed_record(number: int = 1, **fields: Any) -> Record:
    """Return a backup of `default/db` by the machine `identity(number)`. `fields` replace the defaults."""
    record = Record(
        claim="default/db",
        uid="uid",
        author=identity(number).peer_id,
        machine=f"node-{number}",
        repository="repository",
        files=Blob("0" * 64, 1),
        time=1000,
        size=1,
        recipient=identity(0).peer_id,
        password=b"sealed",
    )
    return replace(record, **fields).sign(identity(number))


def restore_order(number: int, record: Record, **fields: Any) -> Restore:
    """Return the order to restore `default/db` on the machine `identity(number)`. `fields` replace the defaults."""
    order = Restore(
        id="order",
        time=30,
        claim="default/db",
        uid="uid",
        volume="db",
        path="/db",
        target=str(identity(number).peer_id),
        node=f"node-{number}",
        record=record.to_json(),
        sources=[],
        password="",
        generation=1,
    )
    return replace(order, **fields)
