"""Writes the directory of `kairos fetch`. `kairos_sdk.engine.release_directory` describes and reads it.

It may be on a FAT32 or exFAT stick, so it has no links and no executable files.
"""

from __future__ import annotations

import errno
import hashlib
import shutil
from pathlib import Path

import click

from kairos_deploy.processes import DeployError
from kairos_sdk.engine.release_directory import CHECKSUMS, SUMMARY, ReleaseDirectory, Summary
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.files import file_digest, replacing
from kairos_sdk.text import format_size

FAT32_LIMIT = 4 << 30
"""Bytes that are too many for a file on FAT32."""

_LARGE = "is too large for FAT32. Use a stick with exFAT"


class DirectoryWriter(ReleaseDirectory):
    """Adds files, and lists each in SHA256SUMS at once, so that a later run continues. Methods raise KairosError.

    The directory is incomplete from the first change until `finish`. No file is ever deleted.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        if self.listed and not self.is_fetched:
            raise DeployError(f"{path} has a {CHECKSUMS} that kairos fetch has not written. Name another directory.")
        self._checked: set[str] = set()

    @property
    def is_complete(self) -> bool:
        """True if the last run has finished, and nothing was added since."""
        return SUMMARY in self.listed

    def is_intact(self, name: str) -> bool:
        if name not in self._checked and super().is_intact(name):
            self._checked.add(name)
        return name in self._checked

    def is_damaged(self) -> bool:
        """Return True if SHA256SUMS or one of its files needs repair. A subdirectory may be deleted to make room."""
        kept = (name for name in self.listed if (self.path / name).parent.is_dir())
        return not (self.listed and all(map(self.is_intact, kept)))

    def add(self, name: str, content: Path | bytes) -> None:
        """Store a file under a relative path, unless the directory already has it."""
        with disk_errors(f"read {name}"):
            digest = file_digest(content) if isinstance(content, Path) else hashlib.sha256(content).hexdigest()
            size = content.stat().st_size if isinstance(content, Path) else len(content)
        if self.listed.get(name) == digest and self.is_intact(name):
            return
        if not self.is_fetched:
            self._write(SUMMARY, b"{}\n")  # or a part of the files would pass for a directory of another kind
        if self.listed.pop(SUMMARY, None):
            self._write_checksums()
        if isinstance(content, Path):
            click.echo(f"Writing {name} ({format_size(size)})")
        if size >= FAT32_LIMIT:
            click.echo(f"Warning: {name} {_LARGE}.", err=True)
        self._write(name, content)
        self.listed[name] = digest
        self._checked.add(name)
        self._write_checksums()

    def finish(self, summary: Summary) -> int:
        """Mark the directory as complete, and return its size in bytes."""
        self.listed.pop(SUMMARY, None)
        for name in list(self.listed):
            if not self.is_intact(name):  # of an earlier version, and the user may have deleted it to make room
                del self.listed[name]
        self._write(SUMMARY, summary.to_bytes())
        self.listed[SUMMARY] = hashlib.sha256(summary.to_bytes()).hexdigest()  # last, so that a cut-off list lacks it
        self._write_checksums()
        with disk_errors(f"read {self.path}"):
            return sum((self.path / name).stat().st_size for name in self.listed)

    def _write_checksums(self) -> None:
        self._write(CHECKSUMS, "".join(f"{digest}  {name}\n" for name, digest in self.listed.items()).encode())

    def _write(self, name: str, content: Path | bytes) -> None:
        try:
            with replacing(self.path / name) as draft:
                if isinstance(content, Path):
                    shutil.copyfile(content, draft)
                else:
                    draft.write_bytes(content)
        except OSError as error:
            if error.errno == errno.EFBIG:
                raise DeployError(f"{name} {_LARGE}.") from None
            raise DeployError(
                f"cannot write {self.path / name}: {error.strerror}. Make room there, or name another directory."
            ) from None
