"""Downloads the encrypted files of a backup from its holders, through the agent or bridge."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from kairos_core import ControlError
from kairos_sdk.blobs.store import Blob
from kairos_volumes.catalog.backups import Backup
from kairos_volumes.cli.client import VolumeClient


def download(client: VolumeClient, backup: Backup, blob: Blob) -> Iterator[bytes]:
    """Yield the pieces of a file. Raises KairosError, also after the last piece if the file is not the right one."""
    while not client.api.post({"sources": list(backup.holders)}, *route_of(blob))["done"]:
        pass  # each request waits, and continues the transfer
    digest = hashlib.sha256()
    for piece in client.api.download(*route_of(blob)):
        digest.update(piece)
        yield piece
    if digest.hexdigest() != blob.digest:
        raise ControlError(f"the download of {blob.digest} does not match its hash")


def route_of(blob: Blob) -> tuple[str, ...]:
    """Return the path of a file in the agent's API."""
    return "volume-files", blob.digest, str(blob.size)
