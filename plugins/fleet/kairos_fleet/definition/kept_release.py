"""Keeps the release of Kubernetes in a cluster whose machines got it as files, so that later machines get it too.

A machine that got its release that way stores the files like those of an upgrade, and names them in its entry of the
ledger topic `fleet-release`. `Definitions.kept_releases` says whose entries count. A master also fetches the files for
other CPUs, and those that an undo returns to. A machine that has started without the images fetches them later. In a
cluster whose machines download Kubernetes, nothing happens.
"""

from __future__ import annotations

import asyncio
import logging
import platform
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core import EngineState, JobHost, KairosError, Stream, Upgrader
from kairos_fleet.definition.keeper import RELEASE_TOPIC, Definitions
from kairos_fleet.definition.kubernetes_target import KIND, Target, architecture_of, is_archive
from kairos_fleet.files import file_digest
from kairos_fleet.messages import Message
from kairos_fleet.rollout.driver import Rollouts
from kairos_fleet.rollout.state import TOPIC as ROLLOUT_TOPIC
from kairos_fleet.storage import Blobs
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.peers.entries import publish_entry

logger = logging.getLogger(__name__)

PIECE = 4 << 20
"""Bytes that are copied into the store at once."""

RETRY = 300.0
"""Seconds until the next attempt, while the disk is full or no online machine has a file."""

CHECK_INTERVAL = 7 * 86400.0
"""Seconds between two checks of the kept files while no peer asks for them. Each check reads them."""

CHECK_PAUSE = 300.0
"""Seconds after a check in which the requests of peers cause no further one."""


class KeptRelease:
    """This machine's part in keeping the release."""

    def __init__(self, host: JobHost, blobs: Blobs, definitions: Definitions, rollouts: Rollouts) -> None:
        self._host = host
        self._blobs = blobs
        self._definitions = definitions
        self._rollouts = rollouts
        self._problem = ""
        self._stored: dict[tuple[Path, int, int], Blob] = {}  # by the path, size and mtime of the original
        self._was_asked = asyncio.Event()
        self._next_check = 0.0
        self.store = blobs.store
        blobs.store.pins.append(self._pinned)

    async def run(self) -> None:
        """Keep the release until cancelled."""
        host = self._host
        while host.engine is not None:
            situation = self._situation()
            pause = None
            if host.engine_state is EngineState.READY and (upgrader := host.engine.upgrader()):
                pause = await self._try_to_keep(upgrader)
            is_timeout = not await self._wait_for_change(situation, pause)
            if self._was_asked.is_set() or (is_timeout and pause == CHECK_INTERVAL):
                await self._delete_damaged_files()

    async def serve(self, stream: Stream, request: Message) -> Message | None:
        """Send any stored file to a peer. Check a kept one afterwards: a peer that finds it damaged only asks again."""
        reply = await self._blobs.serve(stream, request)
        if time.monotonic() >= self._next_check and request["digest"] in self._pinned():
            self._was_asked.set()
        return reply

    def files_for(self, targets: Mapping[str, Any]) -> list[Blob]:
        """Return the files that the outside copy needs for a backup with these targets. Most clusters have none."""
        if KIND not in targets or not self._definitions.kept_releases():
            return []
        named = Target.from_json(targets[KIND])
        current = self._definitions.with_kept_files().kubernetes
        # The metadata of a backup has room for only a few files.
        return (named.completed_by(current) if current else named).blobs

    def _is_master(self) -> bool:
        cluster = self._host.cluster
        return cluster is not None and self._host.me.peer in cluster.masters

    def _situation(self) -> object:
        """Return a value that changes whenever there may be other files to keep."""
        host = self._host
        progress = host.cluster_entries(ROLLOUT_TOPIC).get(host.me.peer)
        return host.engine_state is EngineState.READY, progress, self._definitions.kept_releases()

    async def _wait_for_change(self, situation: object, seconds: float | None) -> bool:
        """Wait for another situation, or for a peer's request. Return False if the time has run out."""
        changed = asyncio.create_task(self._host.wait_until(lambda: self._situation() != situation))
        asked = asyncio.create_task(self._was_asked.wait())
        try:
            done, _ = await asyncio.wait((changed, asked), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            changed.cancel()
            asked.cancel()
        for task in done:
            task.result()
        return bool(done)

    async def _delete_damaged_files(self) -> None:
        """Read the kept files. Those that are deleted here are then stored or fetched again."""
        for blob in self._kept():
            await self.store.is_intact(blob)
        self._next_check = time.monotonic() + CHECK_PAUSE
        self._was_asked.clear()

    async def _try_to_keep(self, upgrader: Upgrader) -> float | None:
        """Return the seconds until the next look, or None if this machine has nothing to keep."""
        try:
            has_images = await self._catch_up(upgrader)
            if not await self._offer(upgrader):
                return None if has_images else RETRY
            has_all = await self._fetch_for_others() and has_images
        except KairosError as error:
            if str(error) != self._problem:
                logger.warning("cannot keep the files of Kubernetes for later machines: %s", error)
            self._problem = str(error)
            return RETRY
        self._problem = ""
        return CHECK_INTERVAL if has_all else RETRY

    async def _catch_up(self, upgrader: Upgrader) -> bool:
        """Get the kept images if this machine has started without any. Return False if they are still missing."""
        actions = self._rollouts.actions
        architecture = architecture_of(platform.machine())
        names = [name for each in self._definitions.kept_releases() for name in each.files.get(architecture, {})]
        if KIND not in actions.accepts or not any(map(is_archive, names)):
            return True
        if await asyncio.to_thread(upgrader.has_copied_images):
            return True
        if kept := self._definitions.with_kept_files().kubernetes:
            action: Any = await actions.load(KIND)
            try:
                await action.add_kept_images(kept)
            except KairosError as error:
                logger.debug("cannot get the container images of Kubernetes %s yet: %s", kept.version, error)
        return await asyncio.to_thread(upgrader.has_copied_images)

    async def _offer(self, upgrader: Upgrader) -> bool:
        """Store and publish this machine's own files. Return False if it has none. Raises KairosError."""
        files = await upgrader.local_files()
        version = await upgrader.installed() if files else None
        if version is None:
            publish_entry(self._host, RELEASE_TOPIC, None)
            return False
        blobs = {name: await self._store(path) for name, path in files.items()}
        release = Target(upgrader.engine, version, {architecture_of(platform.machine()): blobs})
        publish_entry(self._host, RELEASE_TOPIC, release.to_json())
        return True

    async def _store(self, path: Path) -> Blob:
        """Put a file into the store. A master keeps a second copy against damage, and a worker only a link."""
        with disk_errors(f"read {path}"):
            state = await asyncio.to_thread(path.stat)
            key = path, state.st_size, state.st_mtime_ns
            if key in self._stored and self.store.has(self._stored[key]):
                return self._stored[key]
            # An original that the disk has damaged since must not become the cluster's release.
            present = await blob_of(path)
            blob = self._stored.get(key, present)
            if self._is_master() or blob != present or not await self.store.link(blob, path):
                await self._copy(blob, path)
        self._stored[key] = blob
        return blob

    async def _copy(self, blob: Blob, path: Path) -> None:
        offset = await self._blobs.upload(blob, 0, b"")
        while offset < blob.size:
            if not (data := await asyncio.to_thread(_read_piece, path, offset)):
                raise OperationError(f"{path} has changed while it was copied")
            offset = await self._blobs.upload(blob, offset, data)

    async def _fetch_for_others(self) -> bool:
        """Fetch those of `_for_others` that are not here. Return False if some are still missing."""
        has_all = True
        for blob in self._for_others():
            try:
                if not self.store.has(blob):
                    await self._blobs.fetch(blob, [each.peer for each in self._host.members() if each.alive])
            except OperationError as error:
                logger.debug("cannot fetch a file of Kubernetes for later machines: %s", error)
                has_all = False
        return has_all

    def _for_others(self) -> list[Blob]:
        """Return what a master keeps: the files of the current release and of the one before it, for all CPUs."""
        if not self._is_master():
            return []
        order = self._rollouts.orders().get(KIND)
        previous = Target.from_json(order.previous) if order and order.previous else None
        releases = (self._definitions.with_kept_files().kubernetes, previous)
        return [blob for release in releases if release for blob in release.blobs]

    def _kept(self) -> list[Blob]:
        entry = self._host.cluster_entries(RELEASE_TOPIC).get(self._host.me.peer)
        return list(dict.fromkeys((*Target.from_json(entry).blobs, *self._for_others()))) if entry else []

    def _pinned(self) -> Collection[str]:
        return {blob.digest for blob in self._kept()}


async def blob_of(path: Path) -> Blob:
    """Return the hash and size of a file. Raises KairosError."""
    with disk_errors(f"read {path}"):
        return await asyncio.to_thread(lambda: Blob(file_digest(path), path.stat().st_size))


async def find_local_file(upgrader: Upgrader, blob: Blob) -> Path | None:
    """Return this machine's own file with this content, such as one that `kairos deploy` has brought."""
    with suppress(KairosError, OSError):
        for path in (await upgrader.local_files()).values():
            if (await asyncio.to_thread(path.stat)).st_size == blob.size and await blob_of(path) == blob:
                return path
    return None


def _read_piece(path: Path, offset: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(PIECE)
