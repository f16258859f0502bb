"""Finds the record with the sealed password of a repository in a bucket, by restic's name for that repository."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import suppress

from kairos_app.cli.offsite_access import ask_destination
from kairos_app.cli.output import printable
from kairos_core import ControlError, ProtocolError
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.store import Store
from kairos_volumes.record import Record

MAX_RECORD = 65536
"""Bytes of a record's file."""

MAX_SUGGESTED = 50
"""Repositories that an error names."""

_RESTIC_URL = re.compile(r"s3:(?P<endpoint>(https?://)?[^/]+)/(?P<path>[^/].*)")


def record_in_bucket(repository: str) -> Record:
    """Return the record of a backup in `s3:ENDPOINT/BUCKET/PATH`. Raises KairosError."""
    if not (match := _RESTIC_URL.fullmatch(repository)):
        raise ControlError("write the repository as restic does (example: s3:https://s3.example.com/bucket/home)")
    destination = ask_destination(f"s3://{match['path']}", endpoint=match["endpoint"])
    return asyncio.run(_read_record(destination, repository.rstrip("/")))


async def _read_record(destination: Destination, repository: str) -> Record:
    async with Store(destination) as store:
        for name in await store.files("kairos"):
            if name.endswith(".json"):
                with suppress(ValueError, ProtocolError):
                    return Record.from_json(json.loads(await store.read(name, MAX_RECORD) or b""))
        below = [name.removesuffix("/config") for name in await store.files() if name.endswith("/config")]
    message = f"{printable(repository)} is not a repository with backups of a volume"
    lines = [printable(f"  {repository}/{each}") for each in below[:MAX_SUGGESTED]]
    raise ControlError("\n".join([f"{message}. Name one of these:", *lines]) if lines else message)
