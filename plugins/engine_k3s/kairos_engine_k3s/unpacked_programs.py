"""Deletes the programs of earlier releases, which k3s unpacks into `data/HASH` and never deletes itself.

k3s points `current` to the release that it has unpacked last, and `previous` to the one before. After a rollback, the
running release can be neither. Containers keep the shim of the release that has started them.
Source: k3s-io/k3s, cmd/k3s/main.go (extract).
"""

from __future__ import annotations

import logging
import os
import re
import time
from contextlib import suppress
from pathlib import Path

from kairos_core.system.files import lock
from kairos_engine_k3s.launch import DATA_DIRECTORY
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.installed_files import Disk

INTERVAL = 3600.0
"""Seconds until the next look. The last container of an old release may end at any time."""

_HASH = re.compile(r"[0-9a-f]{64}")
_INCOMPLETE = "-tmp"
"""The suffix of a directory that k3s does not use. It takes any other for complete, and would not unpack it again."""

_log = logging.getLogger(__name__)


class UnpackedPrograms:
    """The unpacked releases of this machine's k3s."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._due = 0.0

    async def prune_if_due(self, data_directory: str, *, is_ready: bool) -> None:
        """Prune when k3s has become ready, and then every `INTERVAL`. A failure is only logged."""
        if not is_ready:
            self._due = 0.0
        elif time.monotonic() >= self._due:
            self._due = time.monotonic() + INTERVAL
            # k3s prefers a release that is in the default directory, where `k3s kubectl` unpacks it.
            for directory in dict.fromkeys((data_directory, DATA_DIRECTORY)):
                await finish_in_thread(prune, self._disk.path(f"{directory}/data"))


def prune(data: Path) -> None:
    """Delete the releases in `data` that are neither current, previous nor in use. Blocks. A failure is only logged."""
    try:
        if not _outdated(data):
            return
        with (data / ".lock").open("a") as file:
            lock(file.fileno())
            used = _hashes_in_use()
            for directory in _outdated(data):
                if directory.name not in used:
                    _delete(directory)
    except BlockingIOError:  # k3s is unpacking a release
        return
    except OSError as error:
        _log.warning("cannot delete the programs of earlier k3s releases in %s: %s", data, error)


def _outdated(data: Path) -> list[Path]:
    links = [link for name in ("current", "previous") if (link := data / name).is_symlink()]
    if data / "current" not in links:
        return []
    kept = {link.readlink().name for link in links}
    releases = (each for each in data.iterdir() if _HASH.fullmatch(each.name.removesuffix(_INCOMPLETE)))
    return sorted(each for each in releases if each.name not in kept and each.is_dir() and not each.is_symlink())


def _delete(directory: Path) -> None:
    if os.path.ismount(directory):
        return
    incomplete = directory.with_name(directory.name.removesuffix(_INCOMPLETE) + _INCOMPLETE)
    if directory != incomplete:
        if incomplete.exists():
            delete_tree(incomplete)
        directory.rename(incomplete)
    if incomplete.exists():
        delete_tree(incomplete)


def _hashes_in_use() -> set[str]:
    """Return the hashes in the paths of running programs. A link or a mount may change the rest of such a path."""
    paths = []
    for process in Path("/proc").glob("[0-9]*"):
        for name in ("exe", "cwd"):
            with suppress(OSError):  # it has ended, or is a thread of the kernel
                paths.append(os.readlink(process / name))
        with suppress(OSError):  # a script's program is its interpreter
            paths.append(os.fsdecode((process / "cmdline").read_bytes()))
    return {found for path in paths for found in _HASH.findall(path)}
