"""Encodes and decodes the journal file: a header, a snapshot, and a record for each later batch of changes. No I/O.

    header    magic 8 | format u32 | mark 16 | end of the snapshot u64 | checksum 16
    record    mark 16 | length of the changes u32 | checksum 16 | changes
    change    kind u8 | lengths of bucket, key and entry u32 each | bucket | key | entry

All numbers are big-endian; checksums are BLAKE2b-128 (RFC 7693). The mark is random for each file and is also the key
of the record checksums, so ledger data from peers can never be mistaken for a record.

The snapshot is complete before the file is renamed into place, and each batch is synced before the next starts. So a
crash can leave only one incomplete record at the end: the torn tail, which was never acknowledged. Any other invalid
byte is corruption: in the header, in the snapshot, or before a valid record.
"""

from __future__ import annotations

import hashlib
import struct
from dataclasses import dataclass, field
from io import BytesIO

from kairos_core import StoreBatch

FORMAT = 1
"""The version of the file format. Newer versions are rejected, so they must keep the same header."""

MARK = 16
_MAGIC = b"KairosLJ"
_CHECKSUM = 16
_HEAD = struct.Struct(f">8sI{MARK}sQ")
HEAD = _HEAD.size + _CHECKSUM
"""Bytes of the file header, including its checksum."""

_FRAME = struct.Struct(f">{MARK}sI{_CHECKSUM}s")
_CHANGE = struct.Struct(">BIII")
_PUT = 1
_DELETE = 2
SNAPSHOT_RECORD = 1 << 20
"""A snapshot starts a new record after this many bytes. Raising it loses more entries to one corrupt byte."""

Place = tuple[str, str]
"""The bucket and key of an entry."""


class Damage(Exception):
    """The journal file is damaged. `entries` holds the ledger entries that could still be read from it."""

    def __init__(self, why: str, entries: dict[Place, bytes] | None = None) -> None:
        super().__init__(why)
        self.entries = entries or {}


class NewerFormat(Exception):
    """The file was written by a newer version of this plugin."""

    def __init__(self, version: int) -> None:
        super().__init__(f"format {version}")
        self.version = version


@dataclass
class Journal:
    """The decoded content of a journal file. `end` is the offset where valid data ends and the next write goes."""

    mark: bytes
    snapshot: int
    end: int
    entries: dict[Place, bytes] = field(default_factory=dict, repr=False)


def encode_snapshot(entries: dict[Place, bytes], mark: bytes) -> bytes:
    """Encode a new journal file that holds a snapshot of these entries. `mark` must be 16 random bytes."""
    records = bytearray()
    changes = bytearray()
    for (bucket, key), signed in entries.items():
        changes += _change(_PUT, bucket, key, signed)
        if len(changes) >= SNAPSHOT_RECORD:
            records += _record(mark, bytes(changes))
            changes.clear()
    if changes:
        records += _record(mark, bytes(changes))
    head = _HEAD.pack(_MAGIC, FORMAT, mark, HEAD + len(records))
    return head + _checksum(head) + bytes(records)


def encode_batch(batch: StoreBatch, mark: bytes) -> bytes:
    """Encode a batch of ledger changes. Deletions come first, so an entry that is deleted and written is kept."""
    deletions = [_change(_DELETE, bucket, key, b"") for bucket, key in batch.delete]
    return _record(mark, b"".join([*deletions, *[_change(_PUT, *each) for each in batch.put]]))


def apply_batch(batch: StoreBatch, entries: dict[Place, bytes]) -> None:
    """Apply a batch's deletions and writes to `entries`, in the same order as when the journal is read."""
    for place in batch.delete:
        entries.pop(place, None)
    entries.update({(bucket, key): signed for bucket, key, signed in batch.put})


def decode_journal(data: bytes) -> Journal:
    """Decode a journal file in linear time. Raises Damage, NewerFormat."""
    journal = _decode_head(data)
    bad = 0
    while (found := _next_record(data, journal.end, journal.mark)) is not None:
        bad += found - journal.end
        length = _FRAME.unpack_from(data, found)[1]
        journal.end = found + _FRAME.size + length
        _apply(data[journal.end - length : journal.end], journal.entries)
    if bad:
        raise Damage(f"{bad} corrupt bytes before offset {journal.end}", journal.entries)
    if journal.end < journal.snapshot:
        raise Damage(f"its snapshot is truncated at byte {journal.end} of {journal.snapshot}", journal.entries)
    return journal


def _decode_head(data: bytes) -> Journal:
    if len(data) < HEAD:
        raise Damage(f"it has only {len(data)} bytes, too few for its header")
    magic, version, mark, snapshot = _HEAD.unpack_from(data)
    if magic != _MAGIC or data[_HEAD.size : HEAD] != _checksum(data[: _HEAD.size]):
        raise Damage("its header is corrupt")
    if version > FORMAT:
        raise NewerFormat(version)
    return Journal(mark, snapshot, HEAD)


def _next_record(data: bytes, at: int, mark: bytes) -> int | None:
    """Return the offset of the next journal record with a valid checksum, or None if there is none."""
    while (at := data.find(mark, at)) >= 0:
        if _is_record(data, at, mark):
            return at
        at += 1
    return None


def _is_record(data: bytes, at: int, mark: bytes) -> bool:
    if len(data) - at < _FRAME.size:
        return False
    _, length, checksum = _FRAME.unpack_from(data, at)
    changes = data[at + _FRAME.size : at + _FRAME.size + length]
    return len(changes) == length and bool(checksum == _checksum(changes, mark))


def _apply(changes: bytes, entries: dict[Place, bytes]) -> None:
    """Apply the changes of one record. The caller must have verified the checksum."""
    stream = BytesIO(changes)
    while head := stream.read(_CHANGE.size):
        kind, *lengths = _CHANGE.unpack(head)
        bucket, key, signed = map(stream.read, lengths)
        place = bucket.decode(), key.decode()
        if kind == _PUT:
            entries[place] = signed
        else:
            entries.pop(place, None)


def _record(mark: bytes, changes: bytes) -> bytes:
    return _FRAME.pack(mark, len(changes), _checksum(changes, mark)) + changes


def _change(kind: int, bucket: str, key: str, signed: bytes) -> bytes:
    parts = (bucket.encode(), key.encode(), signed)
    return b"".join((_CHANGE.pack(kind, *map(len, parts)), *parts))


def _checksum(content: bytes, key: bytes = b"") -> bytes:
    return hashlib.blake2b(content, digest_size=_CHECKSUM, key=key).digest()
