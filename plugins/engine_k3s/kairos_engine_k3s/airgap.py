"""Installs k3s and its container images from a local file or directory. These functions block.

Source: docs.k3s.io, "Air-Gap Install": k3s imports the archives in <data-dir>/agent/images when it starts.
"""

from __future__ import annotations

import contextlib
import filecmp
import hashlib
import os
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from kairos_core import EngineError
from kairos_core.system import user_id
from kairos_core.system.files import sync_to_disk
from kairos_engine_k3s.launch import IMPORT_CACHE, IMPORTS, LAST_IMPORT
from kairos_engine_k3s.release import Assets, parse_sums
from kairos_sdk.engine.image_imports import current_copy, draft_path, put_copy
from kairos_sdk.engine.release_directory import BROUGHT_RELEASE, IMAGE_PREFIX, ReleaseDirectory
from kairos_sdk.errors import OperationError
from kairos_sdk.host.files import file_digest
from kairos_sdk.host.partial_download import InvalidReleaseError, check_disk_space
from kairos_sdk.service.installed_files import Disk


def program_in(source: Path | None, assets: Assets) -> Path | None:
    """Return the k3s binary at `k3s.install.source`, which is a file or a directory; None if there is none."""
    if source is None or not source.is_dir():
        return source
    return _find(source, (assets.program, "k3s"), assets)


def images_in(source: Path | None, assets: Assets) -> Path | None:
    """Return the image archive in the directory `k3s.install.source`, or None."""
    if source is None or not source.is_dir():
        return None
    return _find(source, assets.images, assets)


def further_images_in(source: Path | None, assets: Assets) -> list[Path]:
    """Return the archives in `k3s.install.source` with other images than k3s' own, which `kairos fetch` has saved."""
    if source is None:
        return []
    pattern = f"{IMAGE_PREFIX}*.tar"
    return sorted([*source.glob(pattern), *(source / assets.architecture).glob(pattern)])


def _find(source: Path, names: Sequence[str], assets: Assets) -> Path | None:
    try:
        directory = ReleaseDirectory(source)
    except OperationError as error:
        raise EngineError(f"{error}. Check k3s.install.source.") from None
    summary = directory.summary()
    paths = (f"{summary.version}/{name}" if summary else name for name in names)
    return next(filter(None, (directory.find(path, assets.architecture) for path in paths)), None)


def copy_verified(file: Path, draft: Path, assets: Assets, stopped: threading.Event) -> None:
    """Copy a k3s release file to a temporary file (`draft`) and sync it to disk. An error deletes the copy.

    A file that `kairos deploy` has brought is linked if possible, because nobody else changes it.
    Uses a checksum file next to the original, if any. Raises InvalidReleaseError on a mismatch, else EngineError.
    """
    expected = _expected(file, assets)
    try:
        draft.parent.mkdir(parents=True, exist_ok=True)
        draft.unlink(missing_ok=True)  # it may be a link to the original
        found = file_digest(draft) if _link_if_ours(file, draft) else _copy(file, draft, stopped)
        if expected not in (None, found):
            raise InvalidReleaseError(
                f"{file} is damaged: its SHA-256 is {found}, but the checksum file {assets.sums} says {expected}. Copy "
                "both files again."
            )
    except OSError as error:
        _discard(draft)
        raise EngineError(
            f"cannot copy {file} to {draft.parent}: {error.strerror}. Set k3s.install.source to a k3s binary, or to a "
            "directory that holds the binary or the k3s images."
        ) from None
    except EngineError:
        _discard(draft)
        raise


def copy_images(archive: Path, data_directory: str, disk: Disk, assets: Assets, stopped: threading.Event) -> None:
    """Copy an image archive to the k3s import directory. Delete any archive that Kairos copied for another release.

    An archive of the same name that the administrator put there is kept. It may be left from an earlier k3s, so a new
    installation gets this one beside it. Raises EngineError.
    """
    directory = f"{data_directory}/{IMPORTS}"
    first = f"{directory}/{archive.name}"
    ours = disk.state().images
    path = disk.path(first)
    with _import_errors(archive, path):
        if path.exists() and ours != first:
            if _is_new_installation(data_directory, disk) and not filecmp.cmp(archive, path):
                copy_further_images(archive, data_directory, disk, assets, stopped)
            return
        copy = current_copy(archive, path)
        if copy is None:
            copy_verified(archive, draft_path(path), assets, stopped)
            disk.remember(images=first, running="")  # k3s imports when it starts
            copy = put_copy(archive, path)
    target = f"{directory}/{copy.name}"
    if disk.state().images != target:
        disk.remember(images=target)
    if ours and ours != target:
        disk.remove(ours)


def _is_new_installation(data_directory: str, disk: Disk) -> bool:
    return not disk.state().service and not any(disk.path(f"{data_directory}/agent/containerd").glob("*"))


def copy_further_images(
    archive: Path, data_directory: str, disk: Disk, assets: Assets, stopped: threading.Event
) -> None:
    """Copy one of `further_images_in` to the k3s import directory, unless it is there. Raises EngineError."""
    path = disk.path(f"{data_directory}/{IMPORTS}/kairos-{archive.name}")
    with _import_errors(archive, path):
        if current_copy(archive, path) is None:
            copy_verified(archive, draft_path(path), assets, stopped)
            disk.remember(running="")
            put_copy(archive, path)


@contextlib.contextmanager
def _import_errors(archive: Path, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        _discard(draft_path(path))
        raise EngineError(
            f"cannot put {archive} into {path.parent}: {error.strerror}. Is the directory read-only?"
        ) from None


def enable_import_cache(data_directory: str, disk: Disk) -> None:
    """Let k3s skip the archives that it has already imported, and not import them before each start of its kubelet.

    k3s fills the file, but never creates it. Source: k3s, pkg/agent/containerd/watcher.go.
    """
    with contextlib.suppress(OSError):  # without the file, k3s only starts more slowly
        disk.path(f"{data_directory}/{IMPORT_CACHE}").touch(0o600, exist_ok=False)


def let_kubelet_wait(data_directory: str, disk: Disk) -> None:
    """Make a new node import all its archives before it is Ready.

    Its first pods would otherwise find no image, and try a registry, or wait 10 s and more for their next attempt.
    """
    with contextlib.suppress(OSError):
        disk.path(f"{data_directory}/{LAST_IMPORT}").touch(0o600)


def has_archives(data_directory: str, disk: Disk) -> bool:
    """Return True if k3s has files from which it imports images, or if that is unknown."""
    try:
        names = os.listdir(disk.path(f"{data_directory}/{IMPORTS}"))
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return any(not name.startswith(".") and f"{IMPORTS}/{name}" != LAST_IMPORT for name in names)


def _expected(file: Path, assets: Assets) -> str | None:
    sums = file.with_name(assets.sums)
    try:
        return parse_sums(sums.read_bytes()).get(file.name)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise EngineError(f"cannot read {sums}: {error.strerror}. Copy it again, or remove it.") from None


def is_intact(file: Path, assets: Assets) -> bool:
    """Return False if the checksum file beside a file has another hash for it. Raises EngineError, OSError."""
    return _expected(file, assets) in (None, file_digest(file))


def _link_if_ours(file: Path, draft: Path) -> bool:
    if not str(file.parent).endswith(BROUGHT_RELEASE) or file.stat().st_uid != user_id():
        return False
    try:
        draft.hardlink_to(file.resolve())
    except OSError:  # another file system
        return False
    sync_to_disk(draft)
    return True


def _copy(file: Path, draft: Path, stopped: threading.Event) -> str:
    check_disk_space(draft.parent, file.stat().st_size)
    digest = hashlib.sha256()
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600)
    with open(descriptor, "wb") as output, file.open("rb") as original:
        while chunk := original.read(1 << 20):
            if stopped.is_set():
                raise EngineError("copying the k3s files was cancelled because the agent is stopping.")
            digest.update(chunk)
            output.write(chunk)
        output.flush()
        os.fsync(output.fileno())
    return digest.hexdigest()


def _discard(draft: Path) -> None:
    with contextlib.suppress(OSError):
        draft.unlink()
