"""Converges a service to its wanted files, and restarts it only where it runs from other ones."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass

from kairos_core.service.definition import File
from kairos_core.service.installed_files import Disk
from kairos_core.service.supervisor import Supervisor


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedService:
    """The wanted state of a service, with the fields for its record.

    The service reads the files in `read_at_start` only when it starts; changes of those in `read_later` need no
    restart. `has_news` demands a restart although no file has changed. `compared`, if given, replaces `read_at_start`
    when the running service is compared: the same files without parts that change by themselves.
    """

    name: str
    read_at_start: tuple[File, ...]
    read_later: tuple[File, ...] = ()
    compared: tuple[File, ...] | None = None
    has_news: bool = False
    data_directory: str
    kubeconfig: str = ""
    health_port: int = 0


async def converge_service(supervisor: Supervisor, disk: Disk, wanted: WantedService) -> None:
    """Write the files of a service, and start or restart it if it does not run from them. Raises EngineError.

    The files of the running service are recorded after the start: a crash in between costs a second start, and never
    leaves the service running from old files. A service of another name must have been stopped.
    """
    before = await asyncio.to_thread(disk.state)
    whole = _digest(wanted.read_at_start)
    digest = whole if wanted.compared is None else _digest(wanted.compared)
    await asyncio.to_thread(disk.converge, (*wanted.read_at_start, *wanted.read_later))
    await asyncio.to_thread(
        disk.remember,
        service=wanted.name,
        data_directory=wanted.data_directory,
        kubeconfig=wanted.kubeconfig,
        health_port=wanted.health_port,
    )
    # Of all files, as long as nothing was left out of the comparison.
    if before.service == wanted.name and before.running in (digest, whole) and not wanted.has_news:
        await supervisor.start(wanted.name)
    else:
        await supervisor.restart(wanted.name)
    if before.running != digest:
        await asyncio.to_thread(disk.remember, running=digest)


def _digest(files: Iterable[File]) -> str:
    whole = hashlib.sha256()
    for file in files:
        if file.restarts:
            whole.update(json.dumps([file.path, file.content]).encode())
    return whole.hexdigest()
