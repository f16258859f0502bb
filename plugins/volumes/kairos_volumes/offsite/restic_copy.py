"""Keeps restic in the outside copy of a cluster without internet, because a rebuild needs it for the volumes.

    cluster-UID/restic/restic_VERSION_linux_ARCH.bz2

No index names these files: their hashes are pinned.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError
from kairos_sdk.host.files import file_digest
from kairos_sdk.offsite.index import cluster_directory
from kairos_sdk.offsite.store import Store, StoredFile
from kairos_volumes.restic import release
from kairos_volumes.shared_parts import SharedParts


async def copy_restic(parts: SharedParts, store: Store, name: str) -> None:
    """Upload this machine's release files of restic that the copy with this name lacks. Raises KairosError."""
    upgrader = parts.host.engine.upgrader() if parts.host.engine else None
    if upgrader is None or not await asyncio.to_thread(upgrader.has_copied_images):
        return
    present = await store.files(_directory(name))
    for arch, digest in release.SHA256.items():
        file = parts.directory / "restic" / release.file_name(arch)
        target = f"{_directory(name)}/{file.name}"
        with suppress(FileNotFoundError):
            if present.get(target) != file.stat().st_size and await asyncio.to_thread(file_digest, file) == digest:
                await store.put(target, file, sha256=digest)


async def download_restic(store: Store, name: str, file: Path) -> AsyncIterator[Blob]:
    """Download each intact release file of restic in the copy with this name into `file`, and yield it."""
    present = await store.files(_directory(name))
    for arch, digest in release.SHA256.items():
        source = f"{_directory(name)}/{release.file_name(arch)}"
        if 0 < (size := present.get(source, 0)) <= release.LARGEST:
            try:
                await store.get(source, file, StoredFile(size, digest))
            except OperationError:  # a machine may have restic; otherwise it says how to bring it
                continue
            yield Blob(digest, size)


def _directory(name: str) -> str:
    return f"{cluster_directory(name)}/restic"
