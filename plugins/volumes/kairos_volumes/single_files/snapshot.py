"""Reads the directories and the files of a backup, and loads only those files of its repository that have them.

restic splits each file into chunks, which it calls blobs, and stores many chunks in one pack of about 16 MB.
Source: restic's manual, "References", "Indexing", "Snapshots" and "Trees and Data".
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any, NamedTuple

from kairos_core import ControlError
from kairos_sdk.blobs.store import Blob
from kairos_sdk.text import clean
from kairos_volumes.record import Record, parse_files
from kairos_volumes.single_files.encryption import OVERHEAD, decompress, master_key

FILE = "file"
DIRECTORY = "dir"
LINK = "symlink"

MAX_FILE = 1 << 28
"""Bytes of a file of the repository, which is read into memory."""

CACHE_SIZE = 1 << 27
"""Bytes of the packs with directories that stay in memory."""

MAX_MEMORY = 2_000_000_000
"""Estimated bytes for the entries of one walk: two million small files. A small backup can claim any number."""

_ESCAPE = re.compile(rb'\\([abfnrtv"\\]|x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})')


class Entry(NamedTuple):
    """An entry of a directory. `path` starts below the volume, and `kind` is restic's name for the type.

    `chunks` are the IDs of a file's content, or the one ID of a directory's list. `target` is that of a link.
    """

    path: str
    kind: str
    size: int
    mode: int
    time: float
    chunks: Sequence[str]
    target: str


class _Location(NamedTuple):
    pack: Blob
    offset: int
    length: int
    plain_length: int  # 0 if the chunk is not compressed


class Snapshot:
    """The content of one backup. Its author may be hostile. All methods raise KairosError."""

    def __init__(self, record: Record, password: bytes, load: Callable[[Blob], bytes]) -> None:
        """`load` returns a verified file of the repository."""
        self.record = record
        self._load = load
        self._files = parse_files(load(record.files))
        self._packs: dict[Blob, bytes] = {}
        self._index: dict[str, _Location] = {}
        with self._checking():
            self._key = master_key(self._read(self._paths("keys/")[0]), password)
            for path in self._paths("index/"):
                self._add_index(self._key.read_json(self._read(path)))
            [snapshot] = self._paths("snapshots/")
            top = Entry("", DIRECTORY, 0, 0, 0, [self._key.read_json(self._read(snapshot))["tree"]], "")
            [volume] = (each for each in self._children(top) if (each.path, each.kind) == ("data", DIRECTORY))
        self._root = volume._replace(path="")

    def find(self, path: str) -> Entry | None:
        """Return the entry with a path, or the volume's top for "". No link is followed."""
        entry = self._root
        while entry.path != path:
            below = (each for each in self._children(entry) if f"{path}/".startswith(f"{each.path}/"))
            if (found := next(below, None)) is None:
                return None
            entry = found
        return entry

    def walk(self, tops: Sequence[Entry]) -> Iterator[Entry]:
        """Yield some entries and all below them, each directory before its content."""
        pending = list(reversed(tops))
        memory = 0
        while pending:
            yield (entry := pending.pop())
            for child in reversed(self._children(entry)):
                memory += 600 + len(child.path) + len(child.target) + 300 * len(child.chunks)
                pending.append(child)
            if memory > MAX_MEMORY:
                raise ControlError("there are too many files for one command. Name a directory with fewer")

    def length_of(self, chunk: str) -> int:
        """Return the bytes of a chunk's content."""
        with self._checking():
            location = self._locate(chunk)
        return location.plain_length or location.length - OVERHEAD

    def read_chunks(self, chunks: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        """Yield chunks with their content, in an order that loads each pack once."""
        by_pack: dict[Blob, list[str]] = {}
        with self._checking():
            for chunk in chunks:
                by_pack.setdefault(self._locate(chunk).pack, []).append(chunk)
            for pack, wanted in by_pack.items():
                content = self._read(f"data/{pack.digest}")
                for chunk in wanted:
                    yield chunk, self._extract(chunk, content)

    def _children(self, parent: Entry) -> list[Entry]:
        if parent.kind != DIRECTORY:
            return []
        with self._checking():
            [chunk] = parent.chunks
            tree = json.loads(self._extract(chunk, self._cached(self._locate(chunk).pack)))
            nodes = tree["nodes"] or ()
            if len(nodes) * len(parent.path) > MAX_MEMORY:
                raise ValueError("its paths are too long")
            return [_entry(parent.path, node) for node in nodes]

    def _cached(self, pack: Blob) -> bytes:
        if pack not in self._packs:
            while self._packs and sum(each.size for each in self._packs) + pack.size > CACHE_SIZE:
                del self._packs[next(iter(self._packs))]
            self._packs[pack] = self._read(f"data/{pack.digest}")
        return self._packs[pack]

    def _extract(self, chunk: str, pack: bytes) -> bytes:
        location = self._locate(chunk)
        content = self._key.decrypt(pack[location.offset : location.offset + location.length])
        if location.plain_length:
            content = decompress(content)
        if hashlib.sha256(content).hexdigest() != chunk or len(content) != self.length_of(chunk):
            raise ValueError("a chunk does not match its hash or its length")
        return content

    def _locate(self, chunk: str) -> _Location:
        if chunk not in self._index:
            raise ValueError("a chunk is missing")
        return self._index[chunk]

    def _add_index(self, index: Any) -> None:
        for pack in index["packs"] or ():
            if (file := self._files.get(f"data/{pack['id']}")) is None:
                continue
            for each in pack["blobs"]:
                numbers = int(each["offset"]), int(each["length"]), int(each.get("uncompressed_length", 0))
                location = _Location(file, *numbers)
                if min(numbers) < 0 or max(numbers) > MAX_FILE or location.length < OVERHEAD:
                    raise ValueError("its index has an impossible position")
                self._index[each["id"]] = location

    def _paths(self, directory: str) -> list[str]:
        return [path for path in self._files if path.startswith(directory)]

    def _read(self, path: str) -> bytes:
        if self._files[path].size > MAX_FILE:
            raise ValueError("a file of its repository is too large")
        return self._load(self._files[path])

    @contextmanager
    def _checking(self) -> Iterator[None]:
        try:
            yield
        except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError) as error:
            raise ControlError(
                f"cannot read the backup {self.record.id}: {clean(str(error), 200)}. Use another one from: "
                f"kairos volume list {self.record.claim}"
            ) from None


def _entry(parent: str, node: Any) -> Entry:
    name = _text(_ESCAPE.sub(_unescape, node["name"].encode()))
    if name in ("", ".", "..") or "/" in name or "\0" in name:
        raise ValueError("it has a name that no file can have")
    chunks = [node["subtree"]] if node["type"] == DIRECTORY else node.get("content") or ()
    raw_target = node.get("linktarget_raw")  # only if the target is not UTF-8
    return Entry(
        path=f"{parent}/{name}" if parent else name,
        kind=str(node["type"]),
        size=min(max(int(node.get("size", 0)), 0), 1 << 63),
        mode=int(node.get("mode", 0)) & 0o777,
        time=min(max(datetime.fromisoformat(node["mtime"]).timestamp(), 0), 1 << 34),
        chunks=[str(each) for each in chunks],
        target=_text(b64decode(raw_target)) if raw_target else str(node.get("linktarget", "")),
    )


def _unescape(found: re.Match[bytes]) -> bytes:
    """Undo one escape of Go's strconv.Quote, which restic applies to names. Only \\x stands for a single byte."""
    return found[0].decode("unicode_escape").encode("latin-1" if found[1].startswith(b"x") else "utf-8")


def _text(name: bytes) -> str:
    return name.decode(errors="surrogateescape")
