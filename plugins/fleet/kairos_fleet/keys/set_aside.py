"""Encrypts the data that a restore or a former master has set aside, for the key that opens the backups.

The directory stays, and then contains one file in the format of a backup, with the member `snapshot/data.tar`.
"""

from __future__ import annotations

import asyncio
import logging
import tarfile
import time
from collections.abc import Sequence
from pathlib import Path

from kairos_core import JobHost, PeerId, Snapshot
from kairos_core.system.files import commit
from kairos_fleet.backup import packing
from kairos_fleet.files import make_directory
from kairos_fleet.keys.set_aside_retention import note_copies, superseded
from kairos_sdk.engine.teardown import delete_data
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree, delete_trees

logger = logging.getLogger(__name__)

ENCRYPTED = "set-aside.age"
_WORK = ".encrypting"


async def prune_and_encrypt(host: JobHost, directory: Path, paths: Sequence[str]) -> None:
    """Delete the superseded ones of these copies, and encrypt the others. Raises KairosError, OSError."""
    copies = await finish_in_thread(note_copies, directory / "set-aside.json", paths, time.time())
    for path in superseded(copies, time.time()):
        await delete_data([Path(path)])
        logger.info("deleted the old control plane data in %s, because later copies exist", path)
    for path in paths:
        await encrypt_directory(path, host.signing_key, host.me.name)


async def encrypt_directory(path: str, recipient: PeerId, machine: str) -> None:
    """Replace a directory's content with an encrypted archive. After an interruption, call this again.

    Nothing is deleted before the archive was read back, and is on the disk. Raises OperationError, OSError.
    """
    directory = Path(path)
    if not await asyncio.to_thread(_readable_entries, directory):
        return
    archive = directory / ENCRYPTED
    work = directory / _WORK
    try:
        if not await asyncio.to_thread(archive.exists):
            await asyncio.to_thread(_collect, directory, work / "files")
            # No engine has this name, so `kairos restore` refuses the file.
            label = Snapshot(engine="set-aside data", version="-", kind="tar", cluster_uid="-", node_name=machine)
            await packing.pack(work / "files", label, int(time.time()), recipient, work / ENCRYPTED)
            await finish_in_thread(commit, work / ENCRYPTED, archive)
    finally:
        await asyncio.to_thread(delete_tree, work, ignore_errors=True)
    await asyncio.to_thread(_delete_readable, directory)
    logger.info("the old control plane data in %s is encrypted", directory)


def _readable_entries(directory: Path) -> list[Path]:
    return [each for each in directory.iterdir() if each.name != ENCRYPTED] if directory.is_dir() else []


def _collect(directory: Path, files: Path) -> None:
    delete_tree(files.parent, ignore_errors=True)
    entries = _readable_entries(directory)
    make_directory(files)
    with tarfile.open(files / "data.tar", "w") as tar:
        for each in entries:
            tar.add(each, each.name)


def _delete_readable(directory: Path) -> None:
    delete_trees(_readable_entries(directory))
