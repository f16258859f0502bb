"""Stores the ledger in a plain file, which only one agent may use at a time.

    ledger.journal                 a snapshot, and each batch since (see journal.py)
    ledger.journal.new             the next journal, while it is written
    ledger.journal.damaged-DATE    a damaged journal, set aside
    ledger.lock                    held by the agent that uses the directory

A batch is synced (fdatasync) before `save` returns, so it survives a power failure, and costs one write to the
disk. When batches make up half of the file, it is compacted into a new snapshot that is renamed into place.
"""

from __future__ import annotations

import errno
import logging
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from kairos_core import LedgerStore, StoreBatch, StoreError
from kairos_core.system import IS_WINDOWS
from kairos_core.system.files import is_present, lock, open_private, sync_to_disk
from kairos_sdk.host.disk_errors import write_error
from kairos_sdk.host.files import damaged_path, private
from kairos_store_files.file import JournalFile
from kairos_store_files.journal import FORMAT, Damage, NewerFormat, decode_journal

logger = logging.getLogger(__name__)

LOCK_WAIT = 5.0
"""Seconds to wait for the directory lock, which a stopping agent may still hold. Raising it delays the error when a
second agent uses the same directory."""

_LOCK_POLL_INTERVAL = 0.02


class FilesStore(LedgerStore):
    """Stores the ledger in `directory/ledger.journal`. The file is not opened until the store is first used."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "ledger.journal"
        self._file: JournalFile | None = None
        self._lock: int | None = None

    def load(self) -> list[bytes]:
        """Return all saved entries. Raises StoreError.

        A damaged file is set aside as `ledger.journal.damaged-DATE`, which the error reports. The next call returns the
        entries of its intact records.
        """
        with self._explained("read", damaged=self._set_aside):
            if self._file is None and write_error(self.path.parent):
                return self._load_read_only()
            return list(self._open().content.entries.values())

    def _load_read_only(self) -> list[bytes]:
        """Read the ledger from a disk that refuses writes. Nothing can change the file there, so no lock is needed."""
        try:
            return list(decode_journal(self.path.read_bytes()).entries.values())
        except OSError, Damage:
            return []  # the file cannot be set aside, and peers restore its entries

    def save(self, batch: StoreBatch) -> None:
        """Save a batch of ledger changes atomically. After a StoreError, the caller may retry the same batch."""
        with self._explained("saved", damaged=self._advise_restart):
            file = self._open()
            if batch.put or batch.delete:
                file.append(batch)
            if file.is_long:
                self._compact(file)

    def close(self) -> None:
        """Close the journal and release the lock. The next `load` or `save` opens them again."""
        if self._file is not None:
            self._file.close()
            self._file = None
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _open(self) -> JournalFile:
        if self._lock is None:
            self._lock = self._take_lock()
        if self._file is None:
            self._file = JournalFile.open(self.path) if is_present(self.path) else JournalFile.create(self.path, {})
            if self._file.torn:
                logger.warning(
                    "the ledger file %s ended in %d bytes of an incomplete write, because the agent was killed. "
                    "These bytes were removed; no acknowledged data is lost.",
                    self.path,
                    self._file.torn,
                )
        elif not self._file.is_named:
            # The journal was deleted while the agent was running. A batch appended to it would be lost at the next
            # start.
            return self._replace(self._file)
        return self._file

    def _replace(self, file: JournalFile) -> JournalFile:
        if IS_WINDOWS:  # an open file cannot be replaced there. After a failure, the next call opens it again
            self._file = None
            file.close()
        self._file = JournalFile.create(self.path, file.content.entries)
        if not IS_WINDOWS:
            file.close()
        return self._file

    def _compact(self, file: JournalFile) -> None:
        """Rewrite the journal as one snapshot. A failure is only logged, because all changes are already on disk."""
        try:
            self._replace(file)
        except OSError as error:
            logger.warning(
                "the ledger file %s cannot be compacted and keeps growing: %s", self.path, self._cause(error)
            )
            file.postpone()

    def _take_lock(self) -> int:
        """Lock the directory with the file `ledger.lock`. The journal itself is not locked, since it gets replaced."""
        handle = open_private(self.path.with_name("ledger.lock"), os.O_RDWR | os.O_CREAT)
        give_up = time.monotonic() + LOCK_WAIT
        try:
            while True:
                try:
                    lock(handle)
                    return handle
                except BlockingIOError:
                    if time.monotonic() > give_up:
                        raise
                time.sleep(_LOCK_POLL_INTERVAL)
        except BaseException:
            os.close(handle)
            raise

    @contextmanager
    def _explained(self, done: str, damaged: Callable[[Damage], StoreError]) -> Iterator[None]:
        """Convert journal and disk errors into a StoreError with a suggested fix."""
        try:
            try:
                yield
            except Damage as damage:
                raise damaged(damage) from None
        except NewerFormat as newer:
            raise StoreError(
                f"{self.path} has format {newer.version}, written by a newer kairos-store-files; this version supports "
                f"up to {FORMAT}. Reinstall the newer version, or move the file away; peers will restore the ledger."
            ) from None
        except OSError as error:
            raise StoreError(f"the ledger cannot be {done}: {self._cause(error)}") from error

    def _cause(self, error: OSError) -> str:
        directory = self.path.parent
        if isinstance(error, BlockingIOError):
            return f"another process holds {directory}. Stop the second agent that runs on this directory."
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            free = shutil.disk_usage(directory).free
            return f"the disk of {directory} is full ({free} bytes free). Free some space on it."
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            return f"{error.strerror}: {directory}. Make it writable for the agent."
        if error.errno in (errno.ENOENT, errno.ENOTDIR):
            return f"{error.strerror}: {directory}."
        return f"{error.strerror}: {self.path}. Look for disk errors in the kernel log (dmesg)."

    def _set_aside(self, damage: Damage) -> StoreError:
        """Back up the damaged journal, then replace it with a new journal that holds the entries that are intact.

        With this order, if the agent is killed in between, the next start finds the damage again instead of no journal.
        """
        aside = damaged_path(self.path)
        try:
            _copy(self.path, aside)
            self._file = JournalFile.create(self.path, damage.entries)
        except BaseException:
            aside.unlink(missing_ok=True)
            raise
        rescued = len(damage.entries)
        remaining = f"{rescued} intact entries" if rescued else "an empty ledger"
        return StoreError(
            f"the ledger {self.path} is damaged ({damage}) and was renamed to {aside.name}. The agent continues with "
            f"{remaining} and gets the rest from its peers. Check the disk."
        )

    def _advise_restart(self, damage: Damage) -> StoreError:
        return StoreError(
            f"the ledger {self.path} is damaged ({damage}). Restart the agent: it renames the damaged file, keeps the "
            "intact entries, and gets the rest from its peers."
        )


def _copy(source: Path, target: Path) -> None:
    """Hard-link a file, or copy it if the file system has no hard links."""
    try:
        os.link(source, target)
    except OSError:
        with source.open("rb") as whole, open(target, "xb", opener=private) as copy:
            shutil.copyfileobj(whole, copy)
        sync_to_disk(target)
    sync_to_disk(target.parent)
