"""Stores an unfinished download under a temporary name, with the server's ETag in a file next to it."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.system.files import lock, open_private

_RANGE = re.compile(r"bytes (\d+)-\d+/(?:\d+|\*)\Z")


class InvalidReleaseError(EngineError):
    """A release file is damaged or is not the requested version. An immediate retry would not help."""


class PartialDownload:
    """An unfinished download that one process has locked. The file has mode 0600 until its checksum is verified."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        self._file = open(descriptor, "r+b", buffering=0)  # noqa: SIM115 - closed by `close`
        self._tag = path.with_name(path.name + ".tag")
        self.size = self._file.seek(0, os.SEEK_END)
        self.is_resumed = self.size > 0

    def headers(self) -> dict[str, str]:
        """Return the HTTP headers that resume the download if the remote file is unchanged (RFC 9110, 13.1.5)."""
        if not self.size:
            return {}
        tag = self._tag.read_text(errors="replace") if self._tag.exists() else None
        return {"Range": f"bytes={self.size}-"} | ({"If-Range": tag} if tag and _is_strong(tag) else {})

    def resume(self, content_range: str | None) -> bool:
        """Return True if the server's Content-Range starts where the partial file ends."""
        match = _RANGE.match(content_range or "")
        self.is_resumed = match is not None and int(match[1]) == self.size
        return self.is_resumed

    def restart(self, tag: str | None = None) -> None:
        """Discard the bytes downloaded so far, and save the server's new ETag if it is a strong ETag.

        Without a strong ETag, only the checksum can detect that the remote file has changed.
        """
        self._file.truncate(0)
        self.size = self._file.seek(0)
        self.is_resumed = False
        self._tag.unlink(missing_ok=True)
        if tag and _is_strong(tag):
            self._tag.write_text(tag)

    def append(self, chunk: bytes) -> None:
        view = memoryview(chunk)
        while view:
            written = self._file.write(view)
            self.size += written
            view = view[written:]

    def digest(self) -> str:
        self._file.seek(0)
        return hashlib.file_digest(self._file, "sha256").hexdigest()

    def finish(self) -> None:
        """Sync the completed download to disk, and remove its ETag."""
        os.fsync(self._file.fileno())
        self._tag.unlink(missing_ok=True)

    def discard(self) -> None:
        """Delete the partial file and its ETag."""
        self.path.unlink(missing_ok=True)
        self._tag.unlink(missing_ok=True)

    def close(self) -> None:
        """Close the file, so that another process may write it."""
        self._file.close()


def _is_strong(tag: str) -> bool:
    """Return True for a well-formed strong ETag. An ETag corrupted by a power failure must not be sent."""
    return tag.startswith('"') and tag.isascii() and tag.isprintable()


@contextlib.contextmanager
def open_partial_download(path: Path) -> Iterator[PartialDownload]:
    """Open or create a partial download. Raises EngineError, also for disk errors inside the context."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        part = PartialDownload(path, _opened(path))
        try:
            yield part
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                part.discard()  # others need the disk too
            raise
        finally:
            part.close()
    except OSError as error:
        raise EngineError(f"cannot write {path}: {error.strerror}. Is the disk full, or read-only?") from None


def _opened(path: Path) -> int:
    descriptor = open_private(path, os.O_RDWR | os.O_CREAT, follow=False)
    try:
        lock(descriptor)
        if sys.platform != "win32":
            os.fchmod(descriptor, 0o600)
    except BlockingIOError:
        os.close(descriptor)
        raise EngineError(f"another process writes {path}. Is a second agent running on this machine?") from None
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def check_disk_space(directory: Path, length: int) -> None:
    """Raise EngineError if the disk has fewer than `length` free bytes."""
    free = shutil.disk_usage(directory).free
    if length > free:
        raise EngineError(
            f"not enough disk space in {directory}: {length >> 20} MB needed, {free >> 20} MB free. Free some space."
        )
