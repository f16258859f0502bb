"""Creates and deletes the directories of provisioned volumes on this machine, when a master asks.

{"request": "create_directory" or "delete_directory", "volume": NAME}  {"state": "done" or "working"}
"""

from __future__ import annotations

import asyncio
import errno
import os
import re
from contextlib import suppress
from pathlib import Path

from kairos_core import Finding, PeerId, Severity
from kairos_core.model import Command, FindingKind, Remedy
from kairos_core.system.files import is_present, sync_to_disk
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.files import make_directory
from kairos_sdk.host.mounts import mounts_of
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.peers.messages import Message
from kairos_volumes.settings import LOCAL_PATH
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.steps import Steps

ROOT = Path(LOCAL_PATH)

CHECK_INTERVAL = 10.0
"""Seconds between two checks of the mode of ROOT. A disk can be mounted there at any time."""

_NAME = re.compile(r"pvc-[-0-9a-f]{36}")

_VOLUMES_NOT_PRIVATE = FindingKind("volumes-not-private", is_per_machine=True)


class Directories:
    """Touches only ROOT/pvc-UID. The directories that a restore leaves beside it have other names."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._steps = Steps()

    async def run(self) -> None:
        async with self._steps:
            while True:
                await self._keep_private()
                await asyncio.sleep(CHECK_INTERVAL)

    async def _keep_private(self) -> None:
        try:
            await asyncio.to_thread(_make_private)
        except OSError as error:
            message = f"other users of this machine can reach the volumes in {ROOT}: {error.strerror}"
            remedy = Remedy(
                "use a writable file system with Unix permissions, then run: ",
                Command(f"chown 0 {ROOT} && chmod 700 {ROOT}"),
            )
            self._parts.findings["directories"] = Finding(
                "volumes", Severity.WRONG, message, remedy, kind=_VOLUMES_NOT_PRIVATE
            )
        else:
            self._parts.findings.pop("directories", None)

    async def on_create_directory(self, caller: PeerId, request: Message) -> Message:
        path = self._path(caller, request)
        await self._keep_private()
        return await asyncio.to_thread(_create, path)

    async def on_delete_directory(self, caller: PeerId, request: Message) -> Message:
        path = self._path(caller, request)
        return await self._steps.poll(path.name, lambda: asyncio.to_thread(_delete, path))

    def _path(self, caller: PeerId, request: Message) -> Path:
        self._parts.require_master(caller)
        if not _NAME.fullmatch(name := str(request.get("volume"))):
            raise OperationError("the name of a provisioned volume must be pvc-UID")
        if (path := ROOT / name).is_symlink():
            raise OperationError(f"{path} is a link, which Kairos does not follow. Remove the link")
        return path


def _make_private() -> None:
    """Close ROOT to other users, if it exists. The top of a new file system is open to all. Raises OSError."""
    with suppress(FileNotFoundError):
        if ROOT.stat().st_uid != os.geteuid():
            os.chown(ROOT, os.geteuid(), -1)
        if ROOT.stat().st_mode & 0o077:
            ROOT.chmod(0o700)
        found = ROOT.stat()
        if found.st_uid != os.geteuid() or found.st_mode & 0o077:
            raise OSError(errno.ENOTSUP, "its file system ignores changes of the owner or the mode")


def _create(path: Path) -> Message:
    with disk_errors(f"create {path}"):
        make_directory(path)
        if not any(path.iterdir()):
            path.chmod(0o777)  # a pod may run as any user. The mode of ROOT keeps out the users of the host
        sync_to_disk(path)
    return {"state": "done"}


def _delete(path: Path) -> Message:
    with disk_errors(f"delete {path}"):
        real = path.resolve()
        if mounted := [each.point for each in mounts_of("self") if each.point.is_relative_to(real)]:
            raise OperationError(f"cannot delete {path}, because {mounted[0]} is a mount point. Unmount it")
        if is_present(path):
            delete_tree(path)
            sync_to_disk(ROOT)
    return {"state": "done"}
