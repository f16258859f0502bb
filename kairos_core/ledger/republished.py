"""The format of `carried` entries: originals of other authors, byte for byte as these authors signed them.

    carried/<number>/<peer id>    [original, …]    as many as fit into one value
    carried/<id>.1/<peer id>      the first half of an original that does not fit, named by its id in hexadecimal
    carried/<id>.2/<peer id>      the rest of it

Older versions take the bucket for that of a plugin: they check the author of an entry, pass it on and ignore it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from kairos_core.errors import ProtocolError
from kairos_core.ledger.buckets import CARRIED
from kairos_core.ledger.entry import MAX_ENTRY, MAX_VALUE, Entry, unpack

FRAME = 3
"""Bytes that msgpack puts before a list, and before each original in it, at most."""

MAX_LOAD = MAX_VALUE - FRAME
"""Bytes of originals in one entry, each with its FRAME."""

HALF = MAX_ENTRY // 2

Held = Callable[[str, str], Entry | None]
"""Returns the entry that the ledger holds under a bucket and a key."""


def weight(original: Entry) -> int:
    """Return the bytes that an original takes of the MAX_LOAD of an entry."""
    return len(original.raw) + FRAME


def is_halved(name: str) -> bool:
    """Say whether the name of a load is that of half an original."""
    return name.endswith((".1", ".2"))


def halves(original: Entry) -> dict[str, Any]:
    """Return the two loads of an original that is too large for one, by name."""
    raw, name = original.raw, original.id.hex()
    return {f"{name}.1": raw[:HALF], f"{name}.2": raw[HALF:]}


def batches(originals: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Yield as many originals together as fit into one load."""
    batch: list[Entry] = []
    room = MAX_LOAD
    for original in originals:
        if weight(original) > room:
            yield batch
            batch, room = [], MAX_LOAD
        batch.append(original)
        room -= weight(original)
    if batch:
        yield batch


def unload(entry: Entry, held: Held) -> Iterator[bytes]:
    """Yield the originals in a carried entry; of a halved one when the other half is `held` too. Never raises."""
    cargo = _cargo(entry)
    if isinstance(cargo, list):
        yield from (original for original in cargo if isinstance(original, bytes))
    elif isinstance(cargo, bytes):
        name, _, carrier = entry.key.partition("/")
        parts = [_cargo(held(CARRIED, f"{name[:-2]}.{half}/{carrier}")) for half in (1, 2)]
        if is_halved(name) and all(isinstance(part, bytes) for part in parts):
            yield b"".join(parts)


def _cargo(entry: Entry | None) -> Any:
    if entry is None or entry.is_deleted:
        return None
    try:
        return unpack(entry.value)  # not `content`, which would stay in memory
    except ProtocolError:
        return None
