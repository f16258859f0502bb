"""Writes the files of an engine's service, and records them so that they can be updated and removed.

The record is `state.json` in the engine's state directory. An existing file that Kairos replaces is backed up as
`<name>.before-kairos`, and restored on removal.

Every JSON file in that directory has a second copy, which replaces it if a power cut has damaged it.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import threading
from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core.errors import EngineError
from kairos_core.host.damaged_files import is_json, keep_copy, read_intact, read_json
from kairos_core.system.files import is_present
from kairos_sdk.host.files import read_or_empty, replacing
from kairos_sdk.service.definition import MARK, File, Home, log_file
from kairos_sdk.service.environment import parse_environment

__all__ = ["Disk", "DiskState"]

RESTORED_DATA = "restored-data.json"
"""The file of `RestoreCheck` in an engine's state directory."""

NEW_CLUSTER = "new-cluster.json"
"""The file of `NewCluster` there."""

_ASIDE = ".before-kairos"


@dataclass(frozen=True, slots=True)
class DiskState:
    """The saved list of the files that Kairos installed for an engine.

    `running` is the digest that the files had when the service was last started.
    """

    service: str = ""
    running: str = ""
    files: tuple[str, ...] = ()
    data_directory: str = ""
    kubeconfig: str = ""
    health_port: int = 0  # port of the kubelet's health check; 0: unknown
    program: str = ""  # path of the binary, if Kairos installed it
    images: str = ""  # archive of images that Kairos copied for the engine to import


class Disk:
    """Manages the files of one engine under a root directory."""

    def __init__(self, home: Home, root: Path = Path("/")) -> None:
        self.root = root
        self._home = home
        self._writing = threading.RLock()  # two writes of one file would share their draft
        self._record = f"{home.state}/state.json"

    def path(self, name: str) -> Path:
        """Resolve an absolute path under the root directory."""
        return under_root(self.root, name)

    def state(self) -> DiskState:
        """Return the saved list of installed files, empty if it is missing or lost. Raises EngineError."""
        file = self.path(self._record)
        try:
            saved = read_json(file)
            return DiskState(**saved | {"files": tuple(saved["files"])})
        except FileNotFoundError:
            return DiskState()
        except PermissionError:
            raise EngineError(f"the installation record {file} is readable only by root. Run as root.") from None
        except OSError as error:
            raise EngineError(f"cannot read {file}: {error.strerror}. Check the disk.") from None
        except TypeError, KeyError:
            raise EngineError(
                f"the installation record {file} cannot be read. If a newer Kairos wrote it, install that version "
                "again. Otherwise remove the record; Kairos then writes the installed files again."
            ) from None

    def installed_service(self) -> str:
        """Return the name of the installed service, or "" if the saved state is unreadable (as without root)."""
        try:
            return self.state().service
        except EngineError:
            return ""

    def environment(self) -> dict[str, str]:
        """Return the environment variables of the installed service, including secrets. Raises EngineError."""
        texts = [self.read(name) or "" for name in self.state().files if name.endswith(".env")]
        return {name: value for text in texts for name, value in parse_environment(text).items()}

    def remember(self, **changes: Any) -> DiskState:
        """Update fields in `state.json`, and sync the file to disk. Raises TypeError for an unknown field."""
        with self._writing:
            state = replace(self.state(), **changes)
            record = File(self._record, json.dumps(asdict(state), indent=1) + "\n", 0o600)
            if not self._is_written(record):
                self.write(record)
        return state

    def converge(self, files: Iterable[File]) -> None:
        """Write these files, and remove previously installed files that are not among them. Raises EngineError."""
        wanted = {file.path: file for file in files}
        ours = self.state().files
        # Update the record first, so that it lists every installed file even after a crash.
        self.remember(files=tuple(dict.fromkeys([*ours, *wanted])))
        for name in ours:
            if name not in wanted:
                self.remove(name)
        for file in wanted.values():
            if not self._is_written(file):
                if file.path not in ours:
                    self._set_aside(file.path)
                self.write(file)
        self.remember(files=tuple(wanted))
        for path in self.path(self._home.state).glob("*.json"):  # an earlier version may have written it
            with contextlib.suppress(OSError):
                keep_copy(path, read_intact(path, is_json))

    def remove(self, name: str) -> None:
        """Remove an installed file, and restore the file that it replaced. Raises EngineError."""
        path = self.path(name)
        try:
            remove_and_restore(path)
        except OSError as error:
            raise EngineError(f"cannot remove {path}: {error.strerror}.") from None
        if self._has_copy(name):
            keep_copy(path, None)

    def remove_installed(self) -> None:
        """Remove the files that the record lists, and restore those that they replaced. Raises EngineError.

        They leave the record, so that a second call does not delete the restored files.
        """
        files = self.state().files
        for name in files:
            self.remove(name)
        if files:
            with contextlib.suppress(EngineError):  # a full disk must not prevent a removal
                self.remember(files=())

    def keep_aside(self, name: str) -> None:
        """Back up a file by creating a hard link to it. Raises OSError.

        The original stays in place. The method `remove` later restores the backup.
        """
        path = self.path(name)
        aside = aside_path(path)
        aside.unlink(missing_ok=True)
        os.link(path, aside, follow_symlinks=False)

    def retire(self, name: str, own: Collection[str] = ()) -> Path | None:
        """Permanently set an unused file or directory aside, under a name with a timestamp; return its new path.

        Mounts and links stay; see `DataDirectory`, also for `own`. Nothing happens when it does not exist.
        Raises EngineError.
        """
        from kairos_sdk.host.data_directory import DataDirectory  # noqa: PLC0415 - rarely needed

        path = self.path(name)
        try:
            return next(iter(DataDirectory(path, own).retire()), None)
        except OSError as error:
            raise EngineError(f"cannot rename {path}: {error.strerror}. Move it away by hand.") from None

    def forget(self) -> None:
        """Remove the service's log and `state.json`, and then the engine's directories if they are empty.

        Remove the files that the record lists first. Raises EngineError.
        """
        service = self.state().service
        for name in (log_file(service), f"{log_file(service)}.1") if service else ():
            self.remove(name)
        for name in (RESTORED_DATA, NEW_CLUSTER):
            self.remove(f"{self._home.state}/{name}")
        self.remove(self._record)
        for directory in (self._home.settings, self._home.state):
            with contextlib.suppress(OSError):
                self.path(directory).rmdir()

    def read(self, name: str) -> str | None:
        """Return the text of a file, None when there is none. Raises EngineError."""
        path = self.path(name)
        try:
            return read_intact(path, is_json).decode() if self._has_copy(name) else path.read_text()
        except FileNotFoundError:
            return None
        except (OSError, UnicodeDecodeError) as error:
            raise EngineError(f"cannot read {path}: {error}.") from None

    def _has_copy(self, name: str) -> bool:
        directory, _, file = name.rpartition("/")
        return directory == self._home.state and file.endswith(".json")

    def _is_written(self, file: File) -> bool:
        path = self.path(file.path)
        try:
            return path.stat().st_mode & 0o7777 == file.mode and path.read_text() == file.content
        except OSError, UnicodeDecodeError:
            return False

    def _set_aside(self, name: str) -> None:
        path = self.path(name)
        if is_present(path) and MARK not in read_or_empty(path):  # if the record was lost, it lacks Kairos' own files
            path.rename(aside_path(path))

    def write(self, file: File) -> None:
        """Write a file atomically. The temporary file also has the file's permissions. Raises EngineError.

        The record does not list the file, so the caller must remove it too. On a full disk, an existing file is
        overwritten in place, so that Kubernetes can still return to its previous arguments or version.
        """
        path = self.path(file.path)
        with self._writing:
            try:
                replace_file(path, file)
            except OSError as error:
                if error.errno == errno.EROFS and self._is_written(file):
                    return  # a Kubernetes that still runs has not failed because its agent has restarted
                if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not (
                    self._is_written(file) or _overwrite(path, file)
                ):
                    raise EngineError(f"cannot write {path}: {error.strerror}. Is the disk full?") from None
            if self._has_copy(file.path):
                keep_copy(path, file.content.encode())


def _overwrite(path: Path, file: File) -> bool:
    """Write a file into the blocks that it already has. Return False if they are too few, or if that fails."""
    content = file.content.encode()
    with contextlib.suppress(OSError), open(os.open(path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as output:
        found = os.fstat(output.fileno())
        if found.st_mode & 0o7777 == file.mode and len(content) <= found.st_blocks * 512:
            output.write(content.ljust(found.st_size, b"\n"))  # still valid if the power fails before the truncation
            output.truncate(len(content))
            os.fsync(output.fileno())
            return True
    return False


def under_root(root: Path, name: str) -> Path:
    """Resolve an absolute path under the root directory of a machine or an image."""
    return root / name.lstrip("/")


def aside_path(path: Path) -> Path:
    """Return the backup path for a file that Kairos replaces."""
    return path.with_name(path.name + _ASIDE)


def remove_and_restore(path: Path) -> bool:
    """Remove a file and restore its backup; return True if there was a backup. Raises OSError."""
    path.unlink(missing_ok=True)
    if not is_present(aside_path(path)):
        return False
    aside_path(path).rename(path)
    return True


def replace_file(path: Path, file: File) -> None:
    """Write a file atomically. The temporary file also has the file's permissions. Raises OSError."""
    with replacing(path) as draft:
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, file.mode)
        with open(descriptor, "w") as output:
            os.fchmod(descriptor, file.mode)
            output.write(file.content)


def replace_link(path: Path, target: str) -> None:
    """Make `path` a symbolic link atomically. Raises OSError."""
    with replacing(path) as draft:
        draft.symlink_to(target)
