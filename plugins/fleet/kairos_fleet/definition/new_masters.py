"""Gives a new master the files that the masters' settings name, and checks beforehand that a machine can become one.

master-check   a command's agent asks a machine; the answer has its "problem", or ""
master-needs   that machine asks a master for the "settings", without secrets, and for the files that are "provided"
master-files   a new master asks another for the "files" and their "sizes". Their contents follow, in pieces
"""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Protocol, cast

from kairos_core import Drop, EngineState, KairosError, PeerId, ProtocolError, SecretStr, Stream
from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.definition.master_settings import Table, decode, encode
from kairos_fleet.definition.named_files import (
    MAX_SIZE,
    MAX_TOTAL,
    NamedFile,
    list_files,
    may_add,
    parse_list,
    put_back,
)
from kairos_fleet.definition.record import SETTINGS
from kairos_fleet.files import make_directory, write_file
from kairos_fleet.inventory.publisher import Inventory
from kairos_fleet.messages import Message, ask, exchange, receive_bytes, send
from kairos_fleet.rollout.kinds import Actions
from kairos_fleet.settings import FILES
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.text import clean

logger = logging.getLogger(__name__)

PIECE = 60_000
"""Bytes of a file in one message."""


class _SettingsAction(Protocol):
    async def files_of_master(self, target: Mapping[str, Any], peer: PeerId) -> list[str]: ...


class NewMasters:
    """Both sides of these requests. The methods raise KairosError."""

    def __init__(self, directory: Path, definitions: Definitions, inventory: Inventory, actions: Actions) -> None:
        self._host = definitions.host
        self._directory = directory
        self._definitions = definitions
        self._settings = definitions.observer.master_settings
        self._inventory = inventory
        self._actions = actions

    async def problem_of(self, peer: PeerId) -> str:
        """Return why a machine could not start as a master, or "". Masters of 0.8.0 cannot tell, so that is "" too."""
        is_master = self._host.cluster is not None and self._host.me.peer in self._host.cluster.masters
        if not (is_master or self._other_masters()) or not self._host.is_alive(peer):
            return ""
        if peer == self._host.me.peer:
            return await self._own_problem()
        machine = self._inventory.machines().get(peer)
        try:
            return clean((await ask(self._host, peer, {"request": "master-check"})).get("problem"), 1000)
        except KairosError as error:
            if machine is not None and FILES in machine.accepts:
                reason = str(error).rstrip(".")
                return f"it cannot be checked: {reason}. Try again when it is ready: kairos status --watch"
        table, provided = await self._needs_of(peer) if is_master else await self._ask_needs()
        if provided or any(each.files for each in table.values()):
            return "it cannot get the masters' files, because its plugin fleet is missing or old: kairos upgrade agent"
        return ""

    async def fetch_files(self, theirs: Table) -> None:
        """On a new master, add the missing files that the masters' settings name. `take_over` reports any others."""
        if not any(each.files for each in theirs.values()):
            return
        for peer in self._other_masters():  # some may be new too, and have nothing yet
            try:
                await self._fetch_from(peer)
            except KairosError as error:
                logger.warning("cannot fetch the files that the masters' settings name: %s", error)

    async def serve_check(self, stream: Stream, request: Message) -> Message:
        """Answer whether this machine could start as a master."""
        return {"problem": await self._own_problem()}

    async def serve_needs(self, stream: Stream, request: Message) -> Message:
        """Tell a machine which settings it would get as a master, and which files would come with them."""
        self._require_masters(self._host.me.peer)
        if not (self._definitions.observer.is_current or self._host.engine_state is EngineState.READY):
            raise OperationError("the master is not ready. See: kairos status")
        table, provided = await self._needs_of(stream.peer)
        shown = {name: replace(each, value=SecretStr("")) for name, each in table.items()}
        return {"settings": encode(shown), "provided": provided}

    async def serve_files(self, stream: Stream, request: Message) -> None:
        """Send another master the files that the masters' settings name."""
        self._require_masters(self._host.me.peer, stream.peer)
        found = await asyncio.to_thread(self._settings.files)
        files, _ = await asyncio.to_thread(list_files, found)
        contents = [found.contents[each.path] or b"" for each in files]
        await send(stream, {"files": [*map(asdict, files)], "sizes": [*map(len, contents)]})
        for content in contents:
            for start in range(0, len(content), PIECE):
                await send(stream, content[start : start + PIECE])

    def _require_masters(self, *peers: PeerId) -> None:
        cluster = self._host.cluster
        if cluster is None or not cluster.masters.issuperset(peers):
            raise OperationError("this request is only for masters. Try again in a few seconds")

    def _other_masters(self) -> list[PeerId]:
        """Return the other masters that are online, and know these requests."""
        machines = self._inventory.machines()
        masters = self._host.cluster.masters if self._host.cluster else frozenset()
        able = (peer for peer in masters & machines.keys() if FILES in machines[peer].accepts)
        return sorted(peer for peer in able if peer != self._host.me.peer and self._host.is_alive(peer))

    async def _needs_of(self, peer: PeerId) -> tuple[Table, list[str]]:
        """On a master, return its settings, and the files that a machine would get if it became one too."""
        table = await asyncio.to_thread(self._settings.effective)
        files, _ = await asyncio.to_thread(lambda: list_files(self._settings.files()))
        provided = [each.path for each in files if may_add(each)]
        if SETTINGS in self._actions.accepts and (target := self._definitions.current().settings):
            action = cast("_SettingsAction", await self._actions.load(SETTINGS))
            provided += await action.files_of_master(target, peer)
        return table, provided

    async def _ask_needs(self) -> tuple[Table, list[str]]:
        failure = "none is online"
        for peer in self._other_masters():
            try:
                answer = await ask(self._host, peer, {"request": "master-needs"})
            except KairosError as error:
                failure = str(error)
                continue
            table = decode(answer.get("settings"))
            provided = answer.get("provided")
            if table is None or not isinstance(provided, list):
                raise ProtocolError(Drop.MALFORMED, "master-needs")
            return table, [str(each) for each in provided]
        raise OperationError(f"no master has said what a new master needs: {failure}")

    async def _own_problem(self) -> str:
        if self._host.cluster is None or self._host.me.peer in self._host.cluster.masters:
            return ""
        table, provided = await self._ask_needs()
        try:
            await asyncio.to_thread(self._settings.check, table, provided)
        except KairosError as error:
            return str(error)
        return ""

    async def _fetch_from(self, peer: PeerId) -> None:
        async with exchange(self._host, peer, {"request": "master-files"}) as (answer, stream):
            files = parse_list(answer.get("files"))
            contents = [await _receive_file(stream, size) for size in _sizes(answer.get("sizes"), len(files))]
        for file, content in zip(files, contents, strict=True):
            if may_add(file) and not self._settings.is_generated(file.path):
                await finish_in_thread(self._add, file, content)

    def _add(self, file: NamedFile, content: bytes) -> None:
        if os.path.lexists(file.path):
            return
        with disk_errors(f"write {file.path}"):
            make_directory(self._directory)
            with tempfile.TemporaryDirectory(dir=self._directory) as directory:
                if file.member:
                    write_file(Path(directory, file.member), content)
                put_back(file, Path(directory), Path(file.path))
        logger.info("copied %s from another master", file.path)


def _sizes(value: Any, count: int) -> list[int]:
    with suppress(TypeError):
        is_valid = len(value) == count and all(type(each) is int and each >= 0 for each in value)
        if is_valid and sum(value) <= MAX_TOTAL + MAX_SIZE:
            return list(value)
    raise ProtocolError(Drop.MALFORMED, "sizes")


async def _receive_file(stream: Stream, size: int) -> bytes:
    pieces = []
    for start in range(0, size, PIECE):
        pieces.append(await receive_bytes(stream))
        if len(pieces[-1]) != min(PIECE, size - start):
            raise ProtocolError(Drop.MALFORMED, "file")
    return b"".join(pieces)
