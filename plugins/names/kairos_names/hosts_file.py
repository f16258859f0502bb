"""Writes names into /etc/hosts, and leaves every other byte of the file as it is."""

from __future__ import annotations

import errno
import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

from kairos_core import NetworkError
from kairos_core.model import Command, Remedy
from kairos_core.system.files import lock
from kairos_names.block import MARK, with_block
from kairos_sdk.host.files import replacing

_ENCODING = "latin-1"  # maps every byte to a character and back


class ReadOnlyHostsError(NetworkError):
    """Not even root can write the hosts file. `remedy` says how to change that."""

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message)
        self.remedy = remedy


class HostsFile:
    """Edits /etc/hosts below the directory `root`.

    The first Kairos process that writes the file takes a lock, and holds the lock until it calls `release`.
    """

    def __init__(self, root: Path) -> None:
        self.path = root / "etc/hosts"
        self._lock_path = root / "run/kairos-names.lock"
        self._lock: int | None = None

    def write(self, lines: Sequence[str]) -> None:
        """Write `lines` into Kairos' section of the hosts file, unless they are already there. Raises NetworkError."""
        try:
            if not self._acquire():
                raise NetworkError(
                    f"another Kairos agent or `kairos bridge` on this machine already writes host names to {self.path}"
                )
            self._rewrite(lines)
        except OSError as error:
            message = f"cannot write the machines' host names into {self.path}: {error.strerror}"
            if error.errno == errno.EROFS or os.geteuid() == 0:
                raise ReadOnlyHostsError(message, self._remedy(error)) from None
            raise NetworkError(message) from None

    def _remedy(self, error: OSError) -> str:
        if error.errno == errno.EROFS and self.path.is_symlink():
            copy = shlex.join(["cp", "--remove-destination", str(self.path.resolve()), str(self.path)])
            return Remedy("replace the link by a copy: ", Command(copy))
        if error.errno == errno.EPERM:
            return Remedy("if the file is immutable: ", Command(f"chattr -i {self.path}"))
        return f"make {self.path} writable, or set p2p.dns: false"

    def clear(self) -> bool:
        """Remove Kairos' lines from the hosts file, unless another process holds the lock.

        Returns True if lines were removed. Raises NetworkError.
        """
        try:
            is_ours = self.path.exists() and MARK.encode() in self.path.read_bytes() and self._acquire()
            return is_ours and self._rewrite(())
        except OSError as error:
            raise NetworkError(
                f"cannot remove the machines' host names from {self.path}: {error.strerror}. Delete the lines that "
                f"end with{MARK}"
            ) from None
        finally:
            self.release()

    def release(self) -> None:
        """Release the lock, so that other processes can write the file."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _acquire(self) -> bool:
        if self._lock is None:
            self._lock = os.open(self._lock_path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            lock(self._lock)
        except BlockingIOError:
            return False
        return True

    def _rewrite(self, lines: Sequence[str]) -> bool:
        path = self.path.resolve()
        present = path.read_bytes()
        wanted = with_block(present.decode(_ENCODING), lines).encode(_ENCODING)
        if wanted == present:
            return False
        try:
            _replace(path, wanted)
        except OSError as error:
            if error.errno not in (errno.EBUSY, errno.EROFS):  # the file is a mount point, as in a container
                raise
            _overwrite(path, wanted)
        return True


def _replace(path: Path, content: bytes) -> None:
    """Replace a file atomically; keep its owner, mode and extended attributes (the SELinux label)."""
    status = path.stat()
    with replacing(path) as draft, draft.open("wb") as file:
        os.chown(draft, status.st_uid, status.st_gid)
        shutil.copystat(path, draft)  # before the write: resolvers detect a change by the modification time
        file.write(content)


def _overwrite(path: Path, content: bytes) -> None:
    """Write a file in place. Space is reserved first, so that no lines are lost on a full disk."""
    with path.open("r+b") as file:
        os.posix_fallocate(file.fileno(), 0, max(1, len(content)))
        file.write(content)
        file.truncate()
        os.fsync(file.fileno())
