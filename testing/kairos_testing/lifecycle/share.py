"""A directory that every machine has mounted, as that of a NAS. It tells its changes as the lab's S3 server does."""

from __future__ import annotations

import hashlib
import time
from pathlib import Path

from kairos_testing.small_s3 import Change


class Share:
    """Finds changes by comparing two looks, so it misses what was undone in between, and knows no writer.

    Only in virtual time does nothing change during a look.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._changes: list[Change] = []
        self._hashes: dict[str, str] = {}
        self._contents: dict[str, bytes] = {}

    def changes(self, start: int = 0) -> list[Change]:
        """Return all changes so far, except the first `start`. Those since the last look come in a safe order."""
        hashes = self._look()
        # The newest index comes first. An older one may name files that were deleted after it was superseded.
        written = [name for name in sorted(hashes, reverse=True) if hashes[name] != self._hashes.get(name)]
        deleted = sorted(self._hashes.keys() - hashes.keys())
        for name in (*sorted(written, key=_is_index), *sorted(deleted, key=_is_index, reverse=True)):
            self._changes.append(Change(time=time.time(), source="", name=name, sha256=hashes.get(name, "")))
        self._hashes = hashes
        return self._changes[start:]

    def content(self, sha256: str) -> bytes:
        """Return what a change has written, even if the file is deleted."""
        return self._contents[sha256]

    def _look(self) -> dict[str, str]:
        hashes = {}
        for file in self.directory.rglob("[!.]*"):  # a draft begins with a dot
            if file.is_file():
                content = file.read_bytes()
                sha256 = hashlib.sha256(content).hexdigest()
                hashes[file.relative_to(self.directory).as_posix()] = sha256
                self._contents[sha256] = content
        return hashes


def _is_index(name: str) -> bool:
    return "/indexes/" in name
