"""Continues an interrupted backup from the files that its holders or its node still have."""

from __future__ import annotations

import asyncio

from kairos_volumes.backup.copies import Copies
from kairos_volumes.backup.unfinished import Unfinished
from kairos_volumes.restic.repository import Repository


async def resume(unfinished: Unfinished, name: str, repository: Repository, copies: Copies) -> bool:
    """Add the files of earlier attempts to a repository. Return False without any. Raises KairosError or OSError."""
    found = {}
    for path, blob in (await asyncio.to_thread(unfinished.open, name)).items():
        if path in repository.files:
            continue
        if await asyncio.to_thread(unfinished.recover, path, blob, repository.spool.store.path(blob)):
            await copies.send(path, blob, is_deferred=True)
        elif not await copies.reuse(blob):
            unfinished.remove(path, blob)
            continue
        found[path] = blob
    if not found:
        return False
    repository.files |= found
    await copies.flush()  # the headers are read only once they no longer change
    await repository.index({path for path in found if path.startswith("data/")}, unfinished.open_header)
    return True
