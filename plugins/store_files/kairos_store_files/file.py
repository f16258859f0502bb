"""Creates the ledger's journal file atomically, appends to it, and compacts it.

A new file is renamed into place only after it is synced to disk, so the journal always starts with a complete snapshot.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path

from kairos_core import StoreBatch
from kairos_core.system.files import open_private, sync_to_disk
from kairos_store_files.journal import MARK, Journal, apply_batch, decode_journal, encode_batch, encode_snapshot

MIN_LOG = 1 << 20
"""Bytes of appended batches that trigger compaction, or the snapshot's size if that is larger. Raising it rewrites the
ledger less often, but the file grows larger and takes longer to load."""


class JournalFile:
    """An open journal file. `content` holds the ledger entries that are stored in it."""

    def __init__(self, path: Path, handle: int, content: Journal) -> None:
        self.path = path
        self.content = content
        self.torn = 0  # bytes of an incomplete last record that were truncated
        self._handle = handle
        self._replace_at = max(MIN_LOG + content.snapshot, 2 * content.snapshot)

    @classmethod
    def open(cls, path: Path) -> JournalFile:
        """Open a journal file and cut off an incomplete last write. Raises OSError, Damage or NewerFormat."""
        handle = open_private(path, os.O_RDWR)
        try:
            with open(handle, "rb", closefd=False) as stream:
                data = stream.read()
            content = decode_journal(data)
            found = cls(path, handle, content)
            found.torn = len(data) - content.end
            if found.torn:
                os.ftruncate(handle, content.end)
            sync_to_disk(path.parent)  # the process that created the file may have been killed before this step
        except BaseException:
            os.close(handle)
            raise
        return found

    @classmethod
    def create(cls, path: Path, entries: dict[tuple[str, str], bytes]) -> JournalFile:
        """Atomically write a journal with these entries to `path`, replacing any existing file. Raises OSError."""
        mark = secrets.token_bytes(MARK)
        data = encode_snapshot(entries, mark)
        unfinished = path.with_name(f"{path.name}.new")
        unfinished.unlink(missing_ok=True)
        handle = open_private(unfinished, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        try:
            _write(handle, data, 0)
            os.fsync(handle)
            unfinished.replace(path)
            sync_to_disk(path.parent)
        except BaseException:
            os.close(handle)
            with suppress(OSError):
                unfinished.unlink(missing_ok=True)  # frees the space on a full disk
            raise
        return cls(path, handle, Journal(mark, len(data), len(data), entries))

    def append(self, batch: StoreBatch) -> None:
        """Append a batch of changes and sync it to disk. On failure, raise OSError and leave the file unchanged."""
        record = encode_batch(batch, self.content.mark)
        try:
            _write(self._handle, record, self.content.end)
            getattr(os, "fdatasync", os.fsync)(self._handle)  # only Linux has the faster call
        except BaseException:
            # If truncating fails too, the next record overwrites the remains of this one.
            with suppress(OSError):
                os.ftruncate(self._handle, self.content.end)
            raise
        self.content.end += len(record)
        apply_batch(batch, self.content.entries)

    @property
    def is_long(self) -> bool:
        """True if the journal needs compaction, because the appended changes make up at least half of the file."""
        return self.content.end >= self._replace_at

    @property
    def is_named(self) -> bool:
        """Whether the path still refers to the open file. False if the file was deleted or replaced."""
        try:
            return os.path.samestat(os.fstat(self._handle), self.path.stat())
        except FileNotFoundError:
            return False

    def postpone(self) -> None:
        """Postpone compaction until the file has grown by another MIN_LOG bytes."""
        self._replace_at = self.content.end + MIN_LOG

    def close(self) -> None:
        os.close(self._handle)


def _write(handle: int, data: bytes, at: int) -> None:
    """Write all of `data` at offset `at`. One write(2) may write less on a nearly full disk, or above 2 GiB."""
    left = memoryview(data)
    os.lseek(handle, at, os.SEEK_SET)
    while left:
        left = left[os.write(handle, left) :]
