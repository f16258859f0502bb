"""Remembers the files of a backup that has not finished, so that the next attempt does not send their data again.

unfinished/KEYS/REPOSITORY/KIND.SHA-256.SIZE    a file that restic has written, such as `data.9f86….17301504`

Of a pack that has arrived, only the header stays. From that, `restic repair index` learns what the pack contains.
Nothing is synced: a damaged file fails its hash, and a damaged header fails restic's check. Its data is then sent
again. These functions block. Source: restic's manual, "References", "Pack Format".
"""

from __future__ import annotations

import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, cast

from kairos_core import ProtocolError
from kairos_core.system.files import is_present
from kairos_sdk.blobs.store import Blob
from kairos_sdk.host.files import file_digest, private
from kairos_sdk.host.trees import delete_tree
from kairos_volumes.record import PATH, is_token
from kairos_volumes.settings import KEEP_UNFINISHED

_DIRECTORY = "unfinished"

_KINDS = ("config", "keys", "data")
"""Indexes and snapshots are not kept, because they may name packs that are lost."""

_LENGTH = 4  # bytes at the end of a pack, with the length of its header


class Unfinished:
    """The files that attempts have added to a repository since its last backup.

    `keys` names the node and the key of its backups, because a repository must not outlast a change of either.
    """

    def __init__(self, work: Path, keys: str) -> None:
        self._root = work / _DIRECTORY
        self._parent = self._root / keys
        self._directory = self._parent

    def new_repository(self) -> str:
        """Return the name of the repository whose first backup was interrupted, or ""."""
        for directory in self._parent.glob("*"):
            starts = [next(directory.glob(f"{kind}.*"), None) for kind in ("config", "keys")]
            if is_token(directory.name) and all(file and file_digest(file) in file.name for file in starts):
                return directory.name
        return ""

    def open(self, repository: str) -> dict[str, Blob]:
        """Return the remembered files of a repository by path, and forget those of any other. Raises OSError."""
        self._directory = self._parent / repository
        if not is_present(self._directory):
            self.discard()
            self._directory.mkdir(0o700, parents=True)
        files = {}
        for name in os.listdir(self._directory):
            with suppress(ValueError, ProtocolError):
                kind, digest, size = name.split(".")
                path = kind if kind == "config" else f"{kind}/{digest}"
                if kind in _KINDS and PATH.fullmatch(path):
                    files[path] = Blob(digest, int(size))
        return files

    def add(self, path: str, blob: Blob, source: Path) -> None:
        """Keep a new file, if possible."""
        if path.startswith(_KINDS):
            with suppress(OSError):
                os.link(source, self._file(path, blob))

    def recover(self, path: str, blob: Blob, target: Path) -> bool:
        """Put a file at `target`, and return True, if all of it is here. Raises OSError."""
        file = self._file(path, blob)
        is_whole = file_digest(file) == blob.digest
        if is_whole:
            os.link(file, target)
        return is_whole

    def shorten(self, path: str, blob: Blob) -> None:
        """Keep only the header of a pack that has arrived."""
        file = self._file(path, blob)
        with suppress(OSError):
            header = _read_header(file)
            file.unlink()  # restic may be reading it through its other name
            with open(file, "wb", opener=private) as output:
                output.write(header)

    def remove(self, path: str, blob: Blob) -> None:
        """Forget a file. Raises OSError."""
        self._file(path, blob).unlink()

    def open_header(self, path: str, blob: Blob) -> BinaryIO:
        """Return a file that has the size and the header of a pack, but none of its data. Raises OSError."""
        header = _read_header(self._file(path, blob))[-blob.size :]
        file = tempfile.TemporaryFile(dir=self._root)  # noqa: SIM115 - the caller closes it
        file.truncate(blob.size)
        file.seek(blob.size - len(header))
        file.write(header)
        file.flush()
        file.seek(0)
        return cast("BinaryIO", file)  # on Windows, it is a wrapper

    def discard(self) -> None:
        """Forget all files."""
        delete_tree(self._root, ignore_errors=True)

    def _file(self, path: str, blob: Blob) -> Path:
        return self._directory / f"{path.partition('/')[0]}.{blob.digest}.{blob.size}"


def expire_unfinished(work: Path) -> None:
    """Delete the files of a volume's backup that has made no progress for KEEP_UNFINISHED."""
    for directory in work.glob(f"{_DIRECTORY}/*/*"):
        with suppress(OSError):
            if time.time() - directory.stat().st_mtime >= KEEP_UNFINISHED:
                delete_tree(directory)


def _read_header(pack: Path) -> bytes:
    size = pack.stat().st_size
    with pack.open("rb") as file:
        file.seek(max(0, size - _LENGTH))
        length = int.from_bytes(file.read(), "little")
        file.seek(max(0, size - _LENGTH - length))
        return file.read()
