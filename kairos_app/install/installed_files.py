"""Writes and removes the files and links of the agent's service. Uninstalling restores any file that was replaced."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from kairos_app.install.definition import Part, ServiceFile, ServiceLink
from kairos_core.errors import ServiceError
from kairos_sdk.service.definition import MARK
from kairos_sdk.service.installed_files import aside_path, remove_and_restore, replace_file, replace_link, under_root


class ServiceFiles:
    """Manages the service's files under a root directory, which is `/` or the root of an OS image."""

    def __init__(self, root: Path = Path("/")) -> None:
        self.root = root

    def path(self, name: str) -> Path:
        """Resolve an absolute path under the root directory."""
        return under_root(self.root, name)

    def differing(self, parts: Iterable[Part]) -> tuple[Part, ...]:
        """Return the files and links that are missing or different on disk. Raises ServiceError."""
        return tuple(part for part in parts if not self._is_up_to_date(part))

    def write(self, part: Part) -> None:
        """Write a file or link atomically. The temporary file also has the file's permissions. Raises ServiceError."""
        path = self.path(part.path)
        try:
            if not isinstance(part, ServiceFile):
                replace_link(path, part.target)
            elif part.yours and path.is_file():
                path.chmod(part.mode)
            else:
                self._set_aside(path)
                replace_file(path, part)
        except OSError as error:
            raise _refused("write", path, error) from None

    def remove(self, part: Part, *, also_yours: bool) -> list[str]:
        """Remove a file or link and restore the file that it replaced; return the steps done.

        A user-editable file is removed only if it is unchanged, or with `also_yours`. Raises ServiceError.
        """
        path = self.path(part.path)
        try:
            if not os.path.lexists(path) or not (_is_ours(path, part) or (also_yours and _is_yours(part))):
                return []
            if not remove_and_restore(path):
                return [f"removed {path}"]
        except OSError as error:
            raise _refused("remove", path, error) from None
        return [f"removed {path}, and restored the previous file"]

    def read(self, name: str) -> str:
        """Return the text of a file, "" when there is none. Raises ServiceError."""
        try:
            return self.path(name).read_text(errors="replace")
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise _refused("read", self.path(name), error) from None

    def _is_up_to_date(self, part: Part) -> bool:
        path = self.path(part.path)
        try:
            if not isinstance(part, ServiceFile):
                return _points_to_target(path, part)
            if path.is_symlink() or path.stat().st_mode & 0o7777 != part.mode:
                return False
            return part.yours or path.read_text() == part.content
        except FileNotFoundError, UnicodeDecodeError:
            return False
        except OSError as error:
            raise _refused("read", path, error) from None

    def _set_aside(self, path: Path) -> None:
        """Back up a file that Kairos did not write, such as a user's own unit or the link from `systemctl mask`."""
        if os.path.lexists(path) and not _is_written_by_kairos(path):
            path.rename(aside_path(path))


def _is_ours(path: Path, part: Part) -> bool:
    if not isinstance(part, ServiceFile):
        return _points_to_target(path, part)
    if part.yours:
        return path.read_text(errors="replace") == part.content
    return _is_written_by_kairos(path)


def _is_written_by_kairos(path: Path) -> bool:
    """Return True also for a file with only NUL bytes, as after a power cut. It must not replace an earlier backup."""
    if path.is_symlink():
        return False
    text = path.read_text(errors="replace")
    return MARK in text or set(text) == {"\0"}


def _is_yours(part: Part) -> bool:
    return isinstance(part, ServiceFile) and part.yours


def _points_to_target(path: Path, link: ServiceLink) -> bool:
    """Return True if a link points to its target, even by a relative path, as systemctl or rc-update may write it."""
    if not path.is_symlink():
        return False
    return os.path.normpath(os.path.join(os.path.dirname(link.path), os.readlink(path))) == link.target


def _refused(verb: str, path: Path, error: OSError) -> ServiceError:
    advice = "Run as root." if isinstance(error, PermissionError) else "Check the disk, and whether it is read-only."
    return ServiceError(f"cannot {verb} {path}: {error.strerror}. {advice}")
