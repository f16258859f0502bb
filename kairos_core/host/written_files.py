"""Writes the files of `p2p.files`, and removes those that the setting no longer has. Calls block.

The record in the state directory has the hashes of what Kairos has written to each path. A file with any other
content is somebody else's: it is never removed, and a copy is kept before it is replaced.

An earlier manifest never comes back, because Kubernetes would delete the objects that it lacks.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import stat
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from kairos_core.config.machine_files import MachineFile, last_by_path, why_refused
from kairos_core.config.manifests import addon_of, is_manifest
from kairos_core.errors import EngineError
from kairos_core.host.damaged_files import keep_copy, read_json
from kairos_core.host.deployed_manifests import hold, release
from kairos_core.host.files import write_whole
from kairos_core.system.files import sync_to_disk

logger = logging.getLogger(__name__)

RECORD = "written-files.json"


def copy_of(path: str) -> str:
    """Return where a replaced file is kept. Its name is hidden, because the kubelet would read it as a static pod."""
    directory, _, name = path.rpartition("/")
    return f"{directory}/.{name}.before-kairos"


class WrittenFiles:
    """The files that Kairos has put on this machine. `config_paths` are the agent's own files and directories."""

    def __init__(self, state: Path, config_paths: Sequence[str] = ()) -> None:
        self._record = state / RECORD
        self._own_places = (state, *map(Path, config_paths))

    def converge(self, files: Sequence[MachineFile], held: Collection[str] = ()) -> None:
        """Write these files, except at the `held` paths. Remove the others that Kairos wrote. Raises EngineError."""
        wanted = last_by_path(files)
        for path in self._load().keys() - wanted.keys():
            with _errors(f"remove {path}"):
                self._remove(path)
        for file in wanted.values():
            if file.path not in held:
                with _errors(f"write {file.path}"):
                    self._write(file)

    def add_missing(self, files: Sequence[MachineFile]) -> None:
        """Write those of the files that do not exist. Raises EngineError."""
        for file in last_by_path(files).values():
            if not os.path.lexists(file.path):
                with _errors(f"write {file.path}"):
                    self._write(file)

    def manifests(self) -> list[str]:
        """Return the paths of the manifests that Kairos has written. Raises EngineError."""
        return [path for path in self._load() if is_manifest(path)]

    def release_manifests(self) -> None:
        """Let a k3s that goes on without Kairos read the written manifests. Raises EngineError."""
        for path in self.manifests():
            with _errors(f"remove {path}.skip"):
                release(path)

    def changed(self) -> list[str]:
        """Return the written files that somebody has changed or deleted. Raises EngineError."""
        return [path for path, digests in self._load().items() if _digest_at(path) not in digests]

    def is_foreign(self, path: str) -> bool:
        """Return True if there is a file at this path that Kairos has not written like that. Raises EngineError."""
        return os.path.lexists(path) and _digest_at(path) not in self._load().get(path, ())

    def _write(self, file: MachineFile) -> None:
        if file.source:
            raise EngineError(
                f"p2p.files has a source for {file.path}, which only kairos apply and kairos deploy read. In a "
                "machine's own file, write the content"
            )
        self.check(file.path)
        path = Path(file.path)
        content = file.text.encode()
        digest = hashlib.sha256(content).hexdigest()
        known = self._load().get(file.path, [])
        present = _digest_at(file.path)
        if present not in known and os.path.lexists(path):
            _keep(path, is_original=not known)
        if present != digest or _is_linked(path):  # a kept copy is a hard link, and must keep its owner and its mode
            self._save(file.path, [*known, digest])  # first, so that either content is known after a power cut
            _make_directory(path.parent)
            hold(file.path)
            write_whole(path, content)
            logger.info("wrote %s", path)
        if stat.S_IMODE(path.stat().st_mode) != file.mode:
            path.chmod(file.mode)
        self._save(file.path, [digest])

    def check(self, name: str) -> None:
        """Raise EngineError if no file may be written to this path."""
        path = Path(name)
        real = path.parent.resolve() / path.name
        is_own = any(real.is_relative_to(each.resolve()) for each in self._own_places)
        reason = "belongs to Kairos" if is_own else why_refused(str(real))
        if not reason and path.exists() and not path.is_file():
            reason = "is not a regular file"
        if reason:
            raise EngineError(f"cannot write {path}, because {real} {reason}. Change p2p.files")

    def _remove(self, name: str) -> None:
        path = Path(name)
        if self.is_foreign(name):
            logger.warning("%s is no longer in p2p.files, but it stays, because somebody has changed it", path)
        elif addon_of(name):
            if os.path.lexists(path):
                path.unlink()
                sync_to_disk(path.parent)  # first, or a power cut could leave an outdated text for k3s
            release(name)
        elif is_manifest(name):
            logger.info("%s is no longer in p2p.files, but it stays, because k0s would delete its objects", path)
        elif os.path.lexists(copy_of(name)):
            Path(copy_of(name)).replace(path)
            Path(copy_of(name)).unlink(missing_ok=True)  # rename(2) does nothing if both are links to one file
            sync_to_disk(path.parent)
        elif os.path.lexists(path):
            path.unlink()
            sync_to_disk(path.parent)
        self._save(name, [])

    def _load(self) -> dict[str, list[str]]:
        with _errors(f"read {self._record}"), suppress(FileNotFoundError):
            return dict(read_json(self._record))
        return {}

    def _save(self, path: str, digests: list[str]) -> None:
        before = self._load()
        record = {name: each for name, each in {**before, path: digests}.items() if each}
        if record != before:
            content = json.dumps(record).encode()
            write_whole(self._record, content)
            keep_copy(self._record, content)


@contextmanager
def _errors(work: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise EngineError(f"cannot {work}: {error.strerror}. Check the disk, and p2p.files") from None


def _digest_at(path: str) -> str:
    """Return the hash of a regular file, or "" if there is none."""
    with suppress(OSError):
        if stat.S_ISREG(os.lstat(path).st_mode):
            with open(path, "rb") as file:
                return hashlib.file_digest(file, "sha256").hexdigest()
    return ""


def _is_linked(path: Path) -> bool:
    return path.lstat().st_nlink > 1


def _keep(path: Path, *, is_original: bool) -> None:
    """Keep somebody else's file under a second name. The original comes back when the entry is removed."""
    copy = copy_of(str(path))
    if is_original and os.path.lexists(copy):  # from an earlier entry, whose file was changed and has stayed
        os.rename(copy, _dated(path))
    target = copy if is_original else _dated(path)
    os.link(path, target, follow_symlinks=False)
    sync_to_disk(path.parent)
    logger.warning("p2p.files replaces %s; the previous file is kept as %s", path, target)


def _dated(path: Path) -> Path:
    return path.with_name(f".{path.name}.until-{time.strftime('%Y%m%d-%H%M%S')}-{os.urandom(2).hex()}")


def _make_directory(directory: Path) -> None:
    if not directory.is_dir():
        _make_directory(directory.parent)
        directory.mkdir()
        directory.chmod(0o755)  # the file's own permissions decide who reads it
        sync_to_disk(directory.parent)
