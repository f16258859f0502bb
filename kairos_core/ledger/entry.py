"""A ledger entry: its signed body, its encoding, and the checks that come before any signature is verified.

The body is the canonical msgpack array `[1, bucket, key, value, author 32 B, hlc u64, flags u8, ttl u32 s,
epoch u32]`; on the wire and on disk it is followed by the 64-byte Ed25519 signature over
`"kairos entry 1" | network id (16 B) | body`. An entry whose bytes
differ from its canonical encoding is refused, so one content has one id: the keyed BLAKE2b-128 of the body.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import Any

import msgpack

from kairos_core.crypto.identity import Identity, is_signed_by
from kairos_core.errors import ProtocolError
from kairos_core.ledger.hybrid_clock import unix_time
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop

FORMAT = 1
MAX_BUCKET = 32
"""Maximum characters in the name of a bucket."""

MAX_KEY = 128
"""Maximum characters in the key of a ledger entry."""

MAX_VALUE = 16 * 1024
"""Maximum bytes in a value. Bounds the memory and bandwidth that one entry costs every node."""

MAX_ENTRY = MAX_VALUE + MAX_BUCKET + MAX_KEY + 160
MAX_DEPTH = 32
"""Maximum nesting of lists and maps in a value, so that a member cannot crash code that reads values recursively."""

SIGNATURE = 64
SHORT_ID = 8
LEASE = 24 * 3600
"""Seconds that an entry is valid after it was signed (T). Its author renews it every T/4. A longer lease keeps the
entries of lost nodes longer; a shorter one costs more renewals and forgets offline nodes sooner."""

TOMBSTONE = 1
_CONTEXT = b"kairos entry 1"


@dataclass(frozen=True)
class Entry:
    """One signed entry. `value` holds msgpack, and is empty in a tombstone (a deletion).

    `hlc` is the time of the signature, and `ttl` the lease (seconds, at most LEASE). `epoch` depends on the bucket: the
    time of the first claim or of the original write, in unix seconds.
    """

    bucket: str
    key: str
    value: bytes
    author: PeerId
    hlc: int
    flags: int = 0
    ttl: int = LEASE
    epoch: int = 0
    signature: bytes = field(default=b"", repr=False)
    id: bytes = field(default=b"", repr=False)

    @property
    def is_deleted(self) -> bool:
        return bool(self.flags & TOMBSTONE)

    @property
    def short_id(self) -> bytes:
        return self.id[:SHORT_ID]

    @property
    def signed_at(self) -> float:
        """The Unix time at which the author signed the entry, according to the author's clock."""
        return unix_time(self.hlc)

    @property
    def expires_at(self) -> float:
        """The Unix time at which the entry expires. From then on, all nodes reject it."""
        return self.signed_at + self.ttl

    @property
    def body(self) -> bytes:
        """The bytes that are signed, encoded on each call. The body is a flat list, so its encoding is canonical."""
        fields = (self.bucket, self.key, self.value, self.author.public_key, self.hlc)
        return _encode([FORMAT, *fields, self.flags, self.ttl, self.epoch])

    @cached_property
    def raw(self) -> bytes:
        """The body and the signature: the bytes that are sent and saved."""
        return self.body + self.signature

    @cached_property
    def content(self) -> Any:
        """The result of `decoded`, cached for the lifetime of the entry."""
        return self.decoded()

    def decoded(self) -> Any:
        """Decode the entry's value. Return None for a deletion, invalid msgpack, or nesting deeper than MAX_DEPTH."""
        try:
            value = None if self.is_deleted else unpack(self.value)
        except ProtocolError:
            return None
        return value if _is_flat_enough(value) else None


def _is_flat_enough(value: Any) -> bool:
    level = [value]
    for _ in range(MAX_DEPTH):
        nested = [each for each in level if isinstance(each, (list, tuple, dict))]
        level = [item for each in nested for item in (each.values() if isinstance(each, dict) else each)]
        if not level:
            return True
    return False


def pack(value: Any) -> bytes:
    """Encode a value as canonical msgpack: maps with sorted keys, the shortest form of each number.

    Raises ValueError for a value that msgpack cannot hold, or that is nested over MAX_DEPTH.
    """
    if not _is_flat_enough(value):
        raise ValueError(f"the ledger value is nested over {MAX_DEPTH} levels deep; use fewer levels")
    return _encode(_sorted(value))


def _encode(value: Any) -> bytes:
    try:
        return bytes(msgpack.packb(value, use_bin_type=True))
    except OverflowError:
        raise ValueError("the ledger value has an integer of over 64 bits; write it as a string") from None


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _sorted(value[key]) for key in sorted(value)}
    return [_sorted(item) for item in value] if isinstance(value, (list, tuple)) else value


def unpack(raw: bytes) -> Any:
    """Decode one msgpack value, with sizes limited by the length of `raw`. Raises ProtocolError (malformed)."""
    limit = len(raw)
    try:
        return msgpack.unpackb(
            raw, raw=False, strict_map_key=True, use_list=True,
            max_str_len=limit, max_bin_len=limit, max_array_len=limit, max_map_len=limit, max_ext_len=0,
        )  # fmt: skip
    except ValueError, RecursionError, TypeError, msgpack.UnpackException:
        raise ProtocolError(Drop.MALFORMED, "msgpack") from None


def sign_entry(entry: Entry, identity: Identity, network: bytes) -> Entry:
    """Return the entry with its signature and ID. Raises ValueError if it exceeds a limit."""
    if len(entry.value) > MAX_VALUE:
        raise ValueError(
            f"cannot write {entry.bucket}/{entry.key}: the value is oversized. It has {len(entry.value):,} bytes, and "
            f"a ledger entry holds at most {MAX_VALUE:,}"
        )
    body = entry.body
    raw = body + identity.sign(_CONTEXT + network + body)
    try:
        return decode_entry(raw, network)
    except ProtocolError as error:
        raise ValueError(f"cannot write {entry.bucket}/{entry.key}: {error}") from error


def decode_entry(raw: bytes, network: bytes) -> Entry:
    """Decode an entry without verifying its signature.

    Raises ProtocolError (truncated, oversized, malformed, version, not_canonical).
    """
    if len(raw) <= SIGNATURE:
        raise ProtocolError(Drop.TRUNCATED, "entry")
    if len(raw) > MAX_ENTRY:
        raise ProtocolError(Drop.OVERSIZED, "entry")
    body = raw[:-SIGNATURE]
    signature = raw[-SIGNATURE:]
    fields = unpack(body)
    if not isinstance(fields, list) or not fields:
        raise ProtocolError(Drop.MALFORMED, "entry")
    if fields[0] != FORMAT:
        raise ProtocolError(Drop.VERSION, "entry")
    entry = Entry(*_checked(fields), signature=signature, id=entry_id(body, network))
    if entry.body != body:
        raise ProtocolError(Drop.NOT_CANONICAL, "entry")
    vars(entry)["raw"] = raw  # fill the cached_property without copying the bytes
    return entry


def _checked(fields: list[Any]) -> tuple[str, str, bytes, PeerId, int, int, int, int]:
    if len(fields) != 9:
        raise ProtocolError(Drop.MALFORMED, "entry")
    _, bucket, key, value, author, hlc, flags, ttl, epoch = fields
    is_text = isinstance(bucket, str) and isinstance(key, str)
    is_bytes = isinstance(value, bytes) and isinstance(author, bytes) and len(author) == 32
    numbers = (hlc, flags, ttl, epoch)
    if not (is_text and is_bytes and all(type(number) is int for number in numbers)):
        raise ProtocolError(Drop.MALFORMED, "entry")
    if len(bucket) > MAX_BUCKET or len(key) > MAX_KEY or len(value) > MAX_VALUE or not (bucket and key):
        raise ProtocolError(Drop.OVERSIZED, "entry")
    bounds = (1 << 64, 1 << 8, LEASE + 1, 1 << 32)
    if not all(0 <= number < bound for number, bound in zip(numbers, bounds, strict=True)):
        raise ProtocolError(Drop.MALFORMED, "entry")
    return _interned(bucket), key, value, _author(author), hlc, flags, ttl, epoch


# Many entries have the same bucket and author. Sharing those objects saves 200 bytes per entry.


@lru_cache(maxsize=64)
def _interned(bucket: str) -> str:
    return bucket


@lru_cache(maxsize=4096)
def _author(public_key: bytes) -> PeerId:
    return PeerId(public_key)


def entry_id(body: bytes, network: bytes) -> bytes:
    """Return the 16-byte ID of an entry. The hash is keyed with the network ID, so IDs differ between networks."""
    return hashlib.blake2b(body, digest_size=16, key=network).digest()


def is_authentic(entry: Entry, network: bytes) -> bool:
    """Return True if the entry is signed by its author. Takes about 140 us."""
    return is_signed_by(entry.author, _CONTEXT + network + entry.raw[:-SIGNATURE], entry.signature)


class Verifier:
    """Decodes entries and checks their signatures. In simulations, many ledgers share one caching verifier."""

    def decode(self, raw: bytes, network: bytes) -> Entry:
        """Return the entry. Raises ProtocolError."""
        return decode_entry(raw, network)

    def is_authentic(self, entry: Entry, network: bytes) -> bool:
        return is_authentic(entry, network)
