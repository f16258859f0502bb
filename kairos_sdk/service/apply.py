"""Writes the files of a service, and restarts the service only if the files have changed since its last start."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from kairos_core.errors import EngineError
from kairos_core.interfaces.restart_gate import RESTART_GATE, RestartGate
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.definition import MARK, File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.named_files import named_in
from kairos_sdk.service.supervisor import Supervisor

__all__ = ["WantedService", "converge_service"]


@dataclass(frozen=True, slots=True, kw_only=True)
class WantedService:
    """The desired files of a service, and the fields to store in the engine's `state.json`.

    The service reads the files in `read_at_start` only when it starts; changes to those in `read_later` need no
    restart. `has_news` forces a restart even if no file has changed. `compared`, if given, is used instead of
    `read_at_start` to decide on a restart: the same files, without the parts that vary on their own.
    `removed_at_restart` lists files that the service writes at each start, and that must not remain from its last run.

    A change in `p2p.files` restarts the service if the file or its directory is named in `read_at_start`, or in
    `also_reads`: further paths that the service reads when it starts, or texts with such paths.
    """

    name: str
    read_at_start: tuple[File, ...]
    read_later: tuple[File, ...] = ()
    compared: tuple[File, ...] | None = None
    removed_at_restart: tuple[str, ...] = ()
    also_reads: tuple[str, ...] = field(default=(), repr=False)
    has_news: bool = False
    data_directory: str
    kubeconfig: str = ""
    health_port: int = 0


async def converge_service(supervisor: Supervisor, disk: Disk, wanted: WantedService) -> None:
    """Write a service's files, then start or restart it unless it already runs with those files. Raises EngineError.

    The digest of the files is recorded after the start, so a crash in between causes an extra restart but never leaves
    the service running from old files. Stop a service of a different name first.

    On a master that waits for its turn to restart, nothing changes; the agent applies the plan again later.
    """
    before = await asyncio.to_thread(disk.state)
    if await asyncio.to_thread(_was_replaced, disk, wanted.read_at_start, before.files):
        before = await finish_in_thread(disk.remember, running="")  # it may run from the other program's files
    gate = RESTART_GATE.get()
    named = _named_files(wanted, gate) if gate else []
    whole = _digest((*wanted.read_at_start, *named))
    digest = whole if wanted.compared is None else _digest((*wanted.compared, *named))
    # A service that was started before `compared` was set has the digest of the complete files.
    is_current = before.running in (digest, whole)
    is_optional = before.service == wanted.name and bool(before.running) and not wanted.has_news
    if gate and gate.is_closed and is_optional and not is_current and await supervisor.is_running(wanted.name):
        gate.has_postponed = True
        await supervisor.start(wanted.name)  # a new agent must still supervise the service
        return
    await finish_in_thread(disk.converge, (*wanted.read_at_start, *wanted.read_later))
    await finish_in_thread(
        disk.remember,
        service=wanted.name,
        data_directory=wanted.data_directory,
        kubeconfig=wanted.kubeconfig,
        health_port=wanted.health_port,
    )
    is_unchanged = before.service == wanted.name and is_current and not wanted.has_news
    if wanted.removed_at_restart and not (is_unchanged and await supervisor.is_running(wanted.name)):
        for name in wanted.removed_at_restart:
            await asyncio.to_thread(disk.remove, name)
    if is_unchanged:
        await supervisor.start(wanted.name)
    else:
        await supervisor.restart(wanted.name)
    if before.running != digest:
        await finish_in_thread(disk.remember, running=digest)


def _named_files(wanted: WantedService, gate: RestartGate) -> list[File]:
    """Return those of `p2p.files` that the service reads when it starts. Raises EngineError for one of its own."""
    own = {file.path for file in (*wanted.read_at_start, *wanted.read_later)}
    for file in gate.files:
        if file.path in own:
            raise EngineError(f"Kairos writes {file.path} by itself. Remove it from p2p.files.")
    texts = (*(file.content for file in wanted.read_at_start), *wanted.also_reads)
    return named_in(texts, gate.files, wanted.data_directory)


def _was_replaced(disk: Disk, files: Sequence[File], written: Sequence[str]) -> bool:
    """Return True if another program has replaced a file of the service, and no copies have made up for it."""

    def is_ours(file: File) -> bool:
        try:
            return MARK.encode() in disk.path(file.path).read_bytes()
        except OSError:
            return not file.is_copy  # no service starts from a missing file

    marked = [file for file in files if file.path in written and MARK in file.content]
    copies = [file for file in marked if file.is_copy]
    deciding = copies or [file for file in marked if file.restarts]
    is_intact = all(is_ours(file) for file in marked if file.restarts)
    return not is_intact and not all(map(is_ours, deciding))


def _digest(files: Iterable[File]) -> str:
    whole = hashlib.sha256()
    for file in files:
        if file.restarts:
            whole.update(json.dumps([file.path, file.content]).encode())
    return whole.hexdigest()
