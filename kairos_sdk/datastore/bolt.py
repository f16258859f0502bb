"""Reads etcd's database file, and changes values in a private copy of it. Memory use is one page per tree level.

The file is a B+tree of buckets. Source: etcd-io/bbolt, internal/common (page.go, meta.go, bucket.go).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Mapping
from typing import BinaryIO, NamedTuple

BUCKET = 1
"""The flag of an entry whose value is a bucket."""

_PAGE = struct.Struct("=QHHI")  # number, kind, entries, additional pages
_BRANCH_ENTRY = struct.Struct("=IIQ")  # offset, key size, child page
_LEAF_ENTRY = struct.Struct("=IIII")  # flags, offset, key size, value size
_BUCKET = struct.Struct("=QQ")  # root page (0: the page follows inline), sequence
_META = struct.Struct("=IIIIQQQQQ")
_CHECKSUM = struct.Struct("=Q")

# The kinds of pages.
_BRANCH = 1
_LEAF = 2
_META_PAGE = 4

# Values in a meta page.
_MAGIC = 0xED0CDAED
_VERSION = 2
_NO_FREE_LIST = 2**64 - 1

_PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)

_MAX_DEPTH = 32
"""The most levels of a tree that are read. It bounds the recursion in a damaged file."""

_MAX_NODE = 256 << 20
"""The most bytes of one node of a tree. It bounds the memory that a damaged file can claim."""


class Entry(NamedTuple):
    """A key and its value in a bucket. `position` is the offset of the value in the file."""

    key: bytes
    value: bytes
    flags: int = 0
    position: int = 0


class _Meta(NamedTuple):
    magic: int = _MAGIC
    version: int = _VERSION
    page_size: int = _PAGE_SIZES[0]
    flags: int = 0
    root: int = 0
    sequence: int = 0
    free_list: int = _NO_FREE_LIST
    pages: int = 2
    transaction: int = 0


class BoltFile:
    """An open bbolt file that no other process is writing. Its methods raise ValueError if it is damaged."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        found = [meta for offset in (0, *_PAGE_SIZES) if (meta := self._meta_at(offset))]
        if not found:
            raise ValueError("the file is not an etcd database")
        self._meta = max(found, key=lambda meta: meta.transaction)
        if os.fstat(file.fileno()).st_size < self.size:
            raise ValueError("it is truncated")

    @property
    def size(self) -> int:
        """The number of bytes that the database uses. The file is larger, because etcd allocates space in advance."""
        return self._meta.pages * self._meta.page_size

    def entries(self, bucket: bytes) -> Iterator[Entry]:
        """Yield the entries of a top-level bucket, sorted by key. A missing bucket has none."""
        try:
            for entry in self._walk(self._read(self._meta.root), set()):
                if entry.key == bucket:
                    root, _ = _BUCKET.unpack_from(entry.value)
                    if root:
                        yield from self._walk(self._read(root), set())
                    else:
                        yield from self._walk(entry.value[_BUCKET.size :], set(), inline=entry.position + _BUCKET.size)
        except struct.error:
            raise ValueError("a page of the etcd database is damaged") from None

    def replace_buckets(self, buckets: Mapping[bytes, Mapping[bytes, bytes]]) -> None:
        """Replace the content of small top-level bbolt buckets. This is not atomic, so use it only on a copy."""
        _write_root(self._file, self._meta, list(self._walk(self._read(self._meta.root), set())), buckets)

    def overwrite(self, entry: Entry, value: bytes) -> None:
        """Replace a value with one of the same size, which leaves the tree as it is. Use it only on a copy."""
        assert len(value) == len(entry.value)
        os.pwrite(self._file.fileno(), value, entry.position)

    def _meta_at(self, offset: int) -> _Meta | None:
        raw = os.pread(self._file.fileno(), _META.size + _CHECKSUM.size, offset + _PAGE.size)
        if raw[_META.size :] != _checksum(raw[: _META.size]):
            return None
        meta = _Meta(*_META.unpack_from(raw))
        is_valid = (meta.magic, meta.version) == (_MAGIC, _VERSION) and meta.page_size in _PAGE_SIZES
        return meta if is_valid and offset in (0, meta.page_size) else None

    def _read(self, number: int) -> bytes:
        size = self._meta.page_size
        if not 2 <= number < self._meta.pages:
            raise ValueError(f"the etcd database is incomplete: page {number} is missing")
        page = os.pread(self._file.fileno(), size, number * size)
        found, _, _, more = _PAGE.unpack_from(page)
        if found != number or number + more >= self._meta.pages or more * size > _MAX_NODE:
            raise ValueError(f"the etcd database is invalid: page {number} is damaged")
        return page + os.pread(self._file.fileno(), more * size, (number + 1) * size) if more else page

    def _walk(self, page: bytes, branches: set[int], depth: int = 0, inline: int = 0) -> Iterator[Entry]:
        number, kind, count, _ = _PAGE.unpack_from(page)
        position = inline or number * self._meta.page_size
        if kind not in (_BRANCH, _LEAF) or depth > _MAX_DEPTH or number in branches:
            raise ValueError(f"the etcd database is invalid: page {number} is damaged")
        for start in range(_PAGE.size, _PAGE.size + count * _LEAF_ENTRY.size, _LEAF_ENTRY.size):
            if kind == _BRANCH:
                branches.add(number)
                yield from self._walk(self._read(_BRANCH_ENTRY.unpack_from(page, start)[2]), branches, depth + 1)
                continue
            flags, offset, key_size, value_size = _LEAF_ENTRY.unpack_from(page, start)
            middle = start + offset + key_size
            if middle + value_size > len(page):
                raise ValueError(f"the etcd database is invalid: page {number} is damaged")
            yield Entry(page[start + offset : middle], page[middle : middle + value_size], flags, position + middle)


def create_bolt_file(file: BinaryIO, buckets: Mapping[bytes, Mapping[bytes, bytes]]) -> None:
    """Write a bbolt database with small buckets into an empty file."""
    _write_root(file, _Meta(), [], buckets)


def _write_root(file: BinaryIO, meta: _Meta, old: list[Entry], buckets: Mapping[bytes, Mapping[bytes, bytes]]) -> None:
    """Append a new root page with these inline buckets. Without a free list, bbolt finds the unused pages itself."""
    entries = [entry for entry in old if entry.key not in buckets]
    for name, content in buckets.items():
        inline = _leaf([Entry(key, value) for key, value in content.items()])
        entries.append(Entry(name, _BUCKET.pack(0, 0) + _PAGE.pack(0, _LEAF, len(content), 0) + inline, BUCKET))
    body = _leaf(entries)
    size = meta.page_size
    more = (_PAGE.size + len(body) - 1) // size
    file.seek(meta.pages * size)
    file.write((_PAGE.pack(meta.pages, _LEAF, len(entries), more) + body).ljust((1 + more) * size, b"\0"))
    file.truncate()
    new = meta._replace(root=meta.pages, free_list=_NO_FREE_LIST, pages=meta.pages + 1 + more)
    even = meta.transaction + 2 - meta.transaction % 2  # a transaction's parity selects its meta page
    for number in (0, 1):
        raw = _META.pack(*new._replace(transaction=even + number))
        file.seek(number * size)
        file.write(_PAGE.pack(number, _META_PAGE, 0, 0) + raw + _checksum(raw))
    file.flush()


def _leaf(entries: list[Entry]) -> bytes:
    """Return a leaf page without its header."""
    table = b""
    content = b""
    for key, value, flags, _ in sorted(entries):
        offset = len(entries) * _LEAF_ENTRY.size - len(table) + len(content)
        table += _LEAF_ENTRY.pack(flags, offset, len(key), len(value))
        content += key + value
    return table + content


def _checksum(raw: bytes) -> bytes:
    """Return the 64-bit FNV-1a hash."""
    value = 0xCBF29CE484222325
    for byte in raw:
        value = (value ^ byte) * 0x100000001B3 % 2**64
    return _CHECKSUM.pack(value)
