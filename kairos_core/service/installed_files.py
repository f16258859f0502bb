"""Writes the files of a service, and records them so that they can be changed and removed.

The record is `state.json` in the engine's state directory. Foreign files in the place of ours are kept as
`<name>.before-kairos`, and restored when ours are removed.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from kairos_core.errors import EngineError
from kairos_core.service.definition import File, Home, log_file
from kairos_core.service.environment import parse_environment

_ASIDE = ".before-kairos"


@dataclass(frozen=True, slots=True)
class DiskState:
    """The record of our files on this machine; `running` is the digest of those that the service was started with."""

    service: str = ""
    running: str = ""
    files: tuple[str, ...] = ()
    data_directory: str = ""
    kubeconfig: str = ""
    health_port: int = 0  # port of the kubelet's health check; 0: unknown
    program: str = ""  # path of the program, if we installed it
    images: str = ""  # archive of images that we copied for the program to import


class Disk:
    """The file system under a root, as far as one engine writes it."""

    def __init__(self, home: Home, root: Path = Path("/")) -> None:
        self.root, self._home, self._record = root, home, f"{home.state}/state.json"

    def path(self, name: str) -> Path:
        """Return an absolute path as it is under the root."""
        return under_root(self.root, name)

    def state(self) -> DiskState:
        """Return the record; an empty one when there is none. Raises EngineError for a damaged one."""
        file = self.path(self._record)
        try:
            saved = json.loads(file.read_text())
            return DiskState(**saved | {"files": tuple(saved["files"])})
        except FileNotFoundError:
            return DiskState()
        except PermissionError:
            raise EngineError(f"the record of what was installed, {file}, is for root alone. Run as root.") from None
        except (OSError, ValueError, TypeError, KeyError) as error:
            raise EngineError(
                f"the record of what was installed, {file}, cannot be read ({type(error).__name__}). "
                "Remove the file: what it names is then written again."
            ) from None

    def environment(self) -> dict[str, str]:
        """Return the environment of the recorded service, secrets included. Raises EngineError."""
        texts = [self.read(name) or "" for name in self.state().files if name.endswith(".env")]
        return {name: value for text in texts for name, value in parse_environment(text).items()}

    def remember(self, **changes: Any) -> DiskState:
        """Change fields of the record; it survives a crash. Raises TypeError for an unknown field."""
        state = replace(self.state(), **changes)
        self.write(File(self._record, json.dumps(asdict(state), indent=1) + "\n", 0o600))
        return state

    def converge(self, files: Iterable[File]) -> None:
        """Make these files, with this content and mode, and remove ours that are no longer wanted.

        Raises EngineError.
        """
        wanted = {file.path: file for file in files}
        ours = self.state().files
        # The record comes first: after a crash in between it still lists all files of ours.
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

    def remove(self, name: str) -> None:
        """Remove a file of ours, and restore the file that it replaced. Raises EngineError."""
        path = self.path(name)
        try:
            remove_and_restore(path)
        except OSError as error:
            raise EngineError(f"cannot remove {path}: {error.strerror}.") from None

    def keep_aside(self, name: str) -> None:
        """Keep a file under a second name until `remove` brings it back; it stays in its place. Raises OSError."""
        path = self.path(name)
        aside = aside_path(path)
        aside.unlink(missing_ok=True)
        os.link(path, aside, follow_symlinks=False)

    def retire(self, name: str) -> Path | None:
        """Rename an unused file or directory for good, with the time in its new name; return its new path.

        Nothing happens when it does not exist. Raises EngineError.
        """
        path = self.path(name)
        retired = path.with_name(f"{path.name}.until-{time.strftime('%Y%m%d-%H%M%S')}")
        try:
            path.rename(retired)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise EngineError(f"cannot rename {path}: {error.strerror}. Move it away by hand.") from None
        return retired

    def forget(self) -> None:
        """Remove the last of our files: the service's log, the record, and directories that are empty then.

        The files in the record must have been removed before. Raises EngineError.
        """
        service = self.state().service
        for name in (log_file(service), f"{log_file(service)}.1") if service else ():
            self.remove(name)
        self.remove(self._record)
        for directory in (self._home.settings, self._home.state):
            with contextlib.suppress(OSError):
                self.path(directory).rmdir()

    def read(self, name: str) -> str | None:
        """Return the text of a file, None when there is none. Raises EngineError."""
        try:
            return self.path(name).read_text()
        except FileNotFoundError:
            return None
        except (OSError, UnicodeDecodeError) as error:
            raise EngineError(f"cannot read {self.path(name)}: {error}.") from None

    def _is_written(self, file: File) -> bool:
        path = self.path(file.path)
        try:
            return path.stat().st_mode & 0o7777 == file.mode and path.read_text() == file.content
        except (OSError, UnicodeDecodeError):
            return False

    def _set_aside(self, name: str) -> None:
        path = self.path(name)
        if path.exists():
            path.rename(aside_path(path))

    def write(self, file: File) -> None:
        """Replace a file atomically; it never exists with a wider mode, nor half written. Raises EngineError.

        The record does not list the file, so the caller must remove it too.
        """
        path = self.path(file.path)
        try:
            replace_file(path, file)
        except OSError as error:
            raise EngineError(f"cannot write {path}: {error.strerror}. Is the disk full?") from None


def under_root(root: Path, name: str) -> Path:
    """Return an absolute path as it is under the root of a machine or of an image."""
    return root / name.lstrip("/")


def aside_path(path: Path) -> Path:
    """Return the name that a foreign file has while one of ours is in its place."""
    return path.with_name(path.name + _ASIDE)


def remove_and_restore(path: Path) -> bool:
    """Remove a file, and restore the one that it replaced; say whether there was one. Raises OSError."""
    path.unlink(missing_ok=True)
    if not aside_path(path).exists():
        return False
    aside_path(path).rename(path)
    return True


def replace_file(path: Path, file: File) -> None:
    """Write a file at `path` atomically; it never exists with a wider mode, nor half written. Raises OSError."""
    with _draft_of(path) as draft:
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, file.mode)
        with open(descriptor, "w") as output:
            os.fchmod(descriptor, file.mode)
            output.write(file.content)
            output.flush()
            os.fsync(descriptor)


def replace_link(path: Path, target: str) -> None:
    """Make `path` a symbolic link atomically. Raises OSError."""
    with _draft_of(path) as draft:
        draft.unlink(missing_ok=True)
        draft.symlink_to(target)


@contextlib.contextmanager
def _draft_of(path: Path) -> Iterator[Path]:
    """Yield a name beside `path`, and rename it to `path` afterwards; a failed draft is removed."""
    draft = path.with_name(f".{path.name}.new")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        yield draft
        draft.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            draft.unlink()
        raise
