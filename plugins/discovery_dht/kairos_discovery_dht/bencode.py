"""The subset of bencode that KRPC needs: bytes, integers, lists, and dictionaries with bytes as keys. No I/O.

Source: BEP 3, section "bencoding". `decode` accepts only the canonical encoding, so a signature stays valid when its
value is decoded and encoded again.
"""

from __future__ import annotations

import re
from itertools import pairwise

type Value = "bytes | int | list[Value] | dict[bytes, Value]"

MAX_DEPTH = 8
"""Maximum nesting of lists and dictionaries; KRPC needs three. Prevents a stack overflow on malicious input."""

_INTEGER = re.compile(rb"i(0|-?[1-9][0-9]{0,19})e")
_LENGTH = re.compile(rb"(0|[1-9][0-9]{0,5}):")


def encode(value: Value) -> bytes:
    """Return the bencoded form of a value."""
    match value:
        case bytes():
            return b"%d:%b" % (len(value), value)
        case int():
            return b"i%de" % value
        case list():
            return b"l%be" % b"".join(map(encode, value))
        case dict():
            return b"d%be" % b"".join(encode(key) + encode(value[key]) for key in sorted(value))


def decode(data: bytes) -> Value:
    """Decode exactly one value, in linear time. Raises ValueError for any other input."""
    value, end = _read(data, 0, 0)
    if end != len(data):
        raise ValueError(f"{len(data) - end} unexpected bytes follow the bencoded value")
    return value


def _read(data: bytes, at: int, depth: int) -> tuple[Value, int]:
    kind = data[at : at + 1]
    if kind in (b"l", b"d"):
        if depth >= MAX_DEPTH:
            raise ValueError(f"the bencoded value is nested deeper than {MAX_DEPTH} levels")
        items, end = _read_items(data, at + 1, depth + 1)
        return (items if kind == b"l" else _paired(items)), end
    if kind == b"i":
        number = _INTEGER.match(data, at)
        if number is None:
            raise ValueError(f"invalid bencoded integer at byte {at}")
        return int(number[1]), number.end()
    length = _LENGTH.match(data, at)
    if length is None or (end := length.end() + int(length[1])) > len(data):
        raise ValueError(f"invalid bencoded value at byte {at}")
    return data[length.end() : end], end


def _read_items(data: bytes, at: int, depth: int) -> tuple[list[Value], int]:
    items: list[Value] = []
    while data[at : at + 1] != b"e":
        item, at = _read(data, at, depth)
        items.append(item)
    return items, at + 1


def _paired(items: list[Value]) -> dict[bytes, Value]:
    """Make a dictionary from a list of alternating keys and values. Raises ValueError unless the keys ascend."""
    keys = [key for key in items[::2] if isinstance(key, bytes)]
    if len(keys) * 2 != len(items) or any(one >= other for one, other in pairwise(keys)):
        raise ValueError("invalid bencoded dictionary: its keys must be strings in ascending order")
    return dict(zip(keys, items[1::2], strict=True))
