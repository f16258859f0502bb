"""Packs and unpacks backups in a child process, so that the agent stays responsive and its memory does not grow."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kairos_core import PeerId, Snapshot
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.heavy_work import HeavyWork
from kairos_sdk.text import clean


async def pack(
    directory: Path, snapshot: Snapshot, time: int, recipient: PeerId, path: Path, **more: object
) -> tuple[Blob, str]:
    """Encrypt a snapshot into the file `path`, and verify it. Return its hash and decryption key.

    `more` is added to the manifest. Raises OperationError.
    """
    manifest = {"time": time, "snapshot": snapshot.to_json(), **more}
    result = await _run(path, directory, recipient=recipient.public_key.hex(), manifest=manifest)
    return Blob(result["digest"], result["size"]), result["key"]


async def pack_files(directory: Path, time: int, recipient: PeerId, path: Path) -> Blob:
    """Like `pack`, for files that are not a snapshot."""
    result = await _run(path, directory, recipient=recipient.public_key.hex(), manifest={"time": time})
    return Blob(result["digest"], result["size"])


async def unpack(path: Path, key: str, directory: Path, *, room: int | None = None) -> Snapshot:
    """Decrypt a backup with its own key into a new or empty directory. Raises KairosError.

    The files appear in `directory` only if the whole backup is intact, and has at most `room` bytes.
    """
    return Snapshot.from_json((await _run(path, directory, key=key, room=room))["snapshot"])


async def _run(path: Path, directory: Path, **arguments: object) -> Mapping[str, Any]:
    pipe = asyncio.subprocess.PIPE
    request = {"path": str(path), "directory": str(directory), **arguments}
    command = sys.executable, "-P", "-m", "kairos_fleet.backup.archive"
    # It reserves no memory: it needs little whatever the backup's size, and the API server may be stopped for it.
    work = HeavyWork("the process that reads and writes backups", 0)
    with disk_errors("start Python"):
        async with work.process(*command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
            output, errors = await process.communicate(json.dumps(request).encode())
    if process.returncode:
        reason = clean(errors.decode(errors="replace").strip().rpartition("\n")[2], 200) or "it was killed"
        raise OperationError(f"the process that reads and writes backups exited with {process.returncode}: {reason}")
    result: Mapping[str, Any] = json.loads(output)
    if "error" in result:
        raise OperationError(result["error"])
    return result
