"""Puts archives into the directory from which an engine imports container images. Calls block, and raise OSError.

k3s remembers each archive by its path. Up to v1.36.2, it imports a known path again only if the file is both newer and
of another size, and two builds of an image often have the same size. So a replacement gets a new path, with its digest.
Some later releases save the time in whole seconds, and then find a more exact one newer at each start. So the copies
get whole seconds. Source: k3s, pkg/agent/containerd/watcher.go; k3s#14284 and k3s#14911.

`path` is the place of an archive's first copy, such as images/shop.tar. A replacement is images/shop-DIGEST.tar.
"""

from __future__ import annotations

import filecmp
import glob
import os
from pathlib import Path

from kairos_core.system.files import sync_to_disk
from kairos_sdk.host.files import file_digest

_DIGEST_LENGTH = 12


def current_copy(archive: Path, path: Path) -> Path | None:
    """Return the copy of an archive, or None if there is none, or one with other content."""
    match _copies(path):
        case [copy] if _is_unchanged(archive, copy) or filecmp.cmp(archive, copy):
            return copy
    return None


def draft_path(path: Path) -> Path:
    """Return the place at which to prepare a copy. k3s ignores a file with this name."""
    return path.with_name(f".{path.name}.new")


def put_copy(archive: Path, path: Path) -> Path:
    """Rename the complete copy at `draft_path`, delete the copies that it replaces, and return its path."""
    draft = draft_path(path)
    replaced = _copies(path)
    copy = _with_digest(path, file_digest(draft)[:_DIGEST_LENGTH]) if replaced else path
    # A stored archive may have an exact time. It would then bring back its build of an image at each start.
    for other in sorted(path.parent.glob("kairos-*")):
        _set_whole_seconds(other, like=other)
    _set_whole_seconds(draft, like=archive)
    draft.replace(copy)
    draft.unlink(missing_ok=True)  # it stays if both names are links to one file
    for other in set(replaced) - {copy}:
        other.unlink()
    sync_to_disk(path.parent)
    return copy


def _copies(path: Path) -> list[Path]:
    pattern = _with_digest(Path(glob.escape(path.name)), "[0-9a-f]" * _DIGEST_LENGTH).name
    return [each for each in (path, *path.parent.glob(pattern)) if each.exists()]


def _with_digest(path: Path, digest: str) -> Path:
    stem, tar, compression = path.name.rpartition(".tar")
    return path.with_name(f"{stem}-{digest}{tar}{compression}" if tar else f"{path.name}-{digest}")


def _is_unchanged(archive: Path, copy: Path) -> bool:
    """Return True if the sizes and times already show it, which saves reading both files at each start."""
    one = archive.stat()
    other = copy.stat()
    is_alike = (one.st_size, int(one.st_mtime)) == (other.st_size, int(other.st_mtime))
    return is_alike and one.st_mtime_ns < other.st_ctime_ns


def _set_whole_seconds(file: Path, *, like: Path) -> None:
    seconds = like.stat().st_mtime_ns // 10**9
    if file.stat().st_mtime_ns != seconds * 10**9:
        os.utime(file, (seconds, seconds))
