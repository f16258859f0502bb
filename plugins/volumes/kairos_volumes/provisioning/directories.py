"""Creates and deletes the directories of provisioned volumes on this machine, when a master asks.

{"request": "create_directory" or "delete_directory", "volume": NAME}  {"state": "done" or "working"}
"""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

from kairos_core import PeerId, sync_to_disk
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.files import make_directory
from kairos_sdk.peers.messages import Message
from kairos_volumes.parts import Parts
from kairos_volumes.pods import mounts_of
from kairos_volumes.restore.steps import Steps
from kairos_volumes.trees import delete_tree

ROOT = Path("/opt/local-path")
"""The Kairos OS keeps /opt over a reboot. It keeps /var/lib/kairos too, but `uninstall --purge` deletes that."""

_NAME = re.compile(r"pvc-[-0-9a-f]{36}")


class Directories:
    """Touches only ROOT/pvc-UID. The directories that a restore leaves beside it have other names."""

    def __init__(self, parts: Parts) -> None:
        self._parts, self._steps = parts, Steps()

    async def run(self) -> None:
        async with self._steps:
            await asyncio.Future()

    async def on_create_directory(self, caller: PeerId, request: Message) -> Message:
        return await asyncio.to_thread(_create, self._path(caller, request))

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
        if path.exists():
            delete_tree(path)
            sync_to_disk(ROOT)
    return {"state": "done"}
