"""The format of the `carried` bucket, in which members republish other authors' signed entries unchanged.

    carried/<number>/<peer id>    [original, …]    as many as fit into one value
    carried/<id>.1/<peer id>      the first half of an original that does not fit, named by its id in hexadecimal
    carried/<id>.2/<peer id>      the rest of it

In a batch, a list of masters is written as `[original]`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from kairos_core.errors import ProtocolError
from kairos_core.ledger.buckets import ASSIGNMENTS, CARRIED
from kairos_core.ledger.entry import MAX_ENTRY, MAX_VALUE, Entry, unpack

FRAME = 3
"""Bytes that msgpack puts before a list, and before each original in it, at most."""

MAX_BATCH_BYTES = MAX_VALUE - FRAME
"""Bytes of originals in one entry, each with its FRAME."""

HALF = MAX_ENTRY // 2

Held = Callable[[str, str], Entry | None]
"""Returns the entry that the ledger holds under a bucket and a key."""


def weight(original: Entry) -> int:
    """Return the size of a republished ledger entry, as counted against the batch limit MAX_BATCH_BYTES."""
    return len(original.raw) + FRAME + (original.bucket == ASSIGNMENTS)


def encode_batch(originals: Iterable[Entry]) -> list[bytes | list[bytes]]:
    """Return the ledger value that republishes these entries."""
    return [[each.raw] if each.bucket == ASSIGNMENTS else each.raw for each in originals]


def is_halved(name: str) -> bool:
    """Return True if this batch name belongs to one half of an entry that was split because of its size."""
    return name.endswith((".1", ".2"))


def halves(original: Entry) -> dict[str, Any]:
    """Split an entry that is too large for one batch. Return a mapping from batch name to half."""
    raw = original.raw
    name = original.id.hex()
    return {f"{name}.1": raw[:HALF], f"{name}.2": raw[HALF:]}


def batches(originals: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Group entries into batches that each fit into one ledger value."""
    batch: list[Entry] = []
    room = MAX_BATCH_BYTES
    for original in originals:
        if weight(original) > room:
            yield batch
            batch = []
            room = MAX_BATCH_BYTES
        batch.append(original)
        room -= weight(original)
    if batch:
        yield batch


def originals_in(entry: Entry, held: Held) -> Iterator[bytes]:
    """Yield the ledger entries in a republished batch. Skip a split entry that lacks one half. Never raises."""
    payload = _payload(entry)
    if isinstance(payload, list):
        for item in payload:
            match item:
                case bytes(original) | [bytes(original)]:
                    yield original
    elif isinstance(payload, bytes):
        name, _, republisher = entry.key.partition("/")
        parts = [_payload(held(CARRIED, f"{name[:-2]}.{half}/{republisher}")) for half in (1, 2)]
        if is_halved(name) and all(isinstance(part, bytes) for part in parts):
            yield b"".join(parts)


def _payload(entry: Entry | None) -> Any:
    if entry is None or entry.is_deleted:
        return None
    try:
        return unpack(entry.value)  # not `content`, which would stay in memory
    except ProtocolError:
        return None
