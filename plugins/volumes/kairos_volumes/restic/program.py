"""Provides the restic program: from the setting, this machine's disk, another member, or the internet.

{"request": "restic"}  {ARCH: size, …}: the release files that a machine has. It serves them like any other file.

A holder keeps a copy of its owners' release files, whatever their CPU, so restic outlives the machine that had it.
"""

from __future__ import annotations

import asyncio
import bz2
import logging
import os
import shlex
import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from kairos_core import KairosError, PeerId
from kairos_core.system.files import commit
from kairos_sdk.blobs.store import Blob, BlobStore
from kairos_sdk.blobs.transfer import Blobs
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.blocking import in_thread
from kairos_sdk.host.files import file_digest, list_directory, make_directory
from kairos_sdk.peers.messages import Message, number
from kairos_volumes.restic import release
from kairos_volumes.settings import NAME
from kairos_volumes.shared_parts import SharedParts

logger = logging.getLogger(__name__)

AT_ONCE = 32
"""Members that are asked for restic at the same time."""

PATIENCE = 5.0
"""Seconds that each may take to answer."""

COPY_WAIT = 5.0
"""Seconds that a holder delays its confirmation of a backup for the copy of restic. A slower copy continues later."""


async def restic_program(parts: SharedParts) -> Path:
    """Return the path of restic. Raises KairosError."""
    if not (path := parts.settings.restic):
        return await parts.supply.program()
    if not await asyncio.to_thread(lambda: os.path.isfile(path) and os.access(path, os.X_OK)):
        raise OperationError(f"p2p.volumes.restic is {path}, which is not a program. Install it, or remove the setting")
    return Path(path)


class _ReleaseStore(BlobStore):
    """Keeps each release file under its own name, so that `kairos deploy` or a user can put it there."""

    def path(self, blob: Blob) -> Path:
        names = (release.file_name(arch) for arch, digest in release.SHA256.items() if digest == blob.digest)
        return self.directory / next(names, blob.digest)


class Supply:
    """Keeps the release files, and the unpacked program, in the directory `restic`."""

    def __init__(self, parts: SharedParts) -> None:
        self._parts = parts
        self._directory = parts.directory / "restic"
        store = _ReleaseStore(self._directory, 1 << 60, parts.host.engine)
        store.pins.append(lambda: list_directory(self._directory))
        self._blobs = Blobs(parts.host, store, service=NAME, may_read=lambda *_: True)
        parts.stores.append(self._blobs)
        self._lock = asyncio.Lock()
        self._wanted: dict[PeerId, asyncio.Event] = {}
        self._has_work = asyncio.Event()

    async def run(self) -> None:
        """Copy the release files of the machines that `copy_from` has named."""
        while await self._has_work.wait():
            self._has_work.clear()
            for peer in tuple(self._wanted):
                try:
                    for blob in (await self._offers(peer)).values():
                        await self._fetch(blob, [peer])
                finally:
                    self._wanted.pop(peer).set()

    async def copy_from(self, peer: PeerId) -> None:
        """Get a copy of a member's release files. A failure is not an error; the next call tries again."""
        is_done = self._wanted.setdefault(peer, asyncio.Event())
        self._has_work.set()
        with suppress(TimeoutError):
            await asyncio.wait_for(is_done.wait(), COPY_WAIT)

    async def on_restic(self, caller: PeerId, request: Message) -> Message:
        sizes = {}
        for arch, digest in release.SHA256.items():
            for blobs in self._parts.stores:  # a restore uploads the files of the outside copy
                with suppress(OSError):
                    sizes[arch] = (blobs.store.directory / digest).stat().st_size
            with suppress(OSError):
                sizes[arch] = (self._directory / release.file_name(arch)).stat().st_size
        return sizes

    async def program(self) -> Path:
        """Return the path of the verified program. Get and unpack it first if needed. Raises OperationError."""
        if (arch := release.this_arch()) not in release.SHA256:
            raise OperationError(
                f"Kairos has no restic for {arch} machines. Install restic 0.17 or later, and set p2p.volumes.restic "
                "to its path"
            )
        async with self._lock:
            with disk_errors(f"install restic in {self._directory}"):
                if program := await asyncio.to_thread(_installed, self._directory):
                    return program
                return await asyncio.to_thread(_unpack, await self._release_file(arch))

    async def _release_file(self, arch: str) -> Path:
        file = self._directory / release.file_name(arch)
        if file.exists() and await asyncio.to_thread(file_digest, file) != release.SHA256[arch]:
            logger.warning("deleting %s: it does not match the pinned SHA-256", file)
            file.unlink()
        try:
            if not file.exists():
                await self._ask_members(arch)
            return await in_thread(partial(release.download, arch, self._directory))
        except OperationError as error:
            raise OperationError(
                f"restic is missing: no member has sent it, and {error}. On a machine with internet, run `kairos "
                f"volume fetch-restic --arch {arch}`, and copy the file to {self._directory} on "
                f"{self._parts.name_of(self._parts.me)}"
            ) from None

    async def _ask_members(self, arch: str) -> None:
        host = self._parts.host
        members = sorted(host.members(), key=lambda each: each.location != host.me.location)
        peers = [each.peer for each in members if each.peer != self._parts.me and host.is_online(each.peer)]
        for start in range(0, len(peers), AT_ONCE):
            asked = peers[start : start + AT_ONCE]
            offers = [each.get(arch) for each in await asyncio.gather(*map(self._offers, asked))]
            for blob in dict.fromkeys(filter(None, offers)):  # a damaged copy may have another size
                if await self._fetch(blob, [peer for peer, each in zip(asked, offers, strict=True) if each == blob]):
                    return

    async def _offers(self, peer: PeerId) -> dict[str, Blob]:
        """Return the release files that a member claims to have, by CPU. Only their sizes come from the member."""
        with suppress(KairosError, TimeoutError):
            async with asyncio.timeout(PATIENCE):
                reply = await self._parts.ask(peer, {"request": "restic"})
            sizes = {arch: number(reply, arch) for arch in release.SHA256 if arch in reply}
            return {arch: Blob(release.SHA256[arch], n) for arch, n in sizes.items() if 0 < n <= release.LARGEST}
        return {}

    async def _fetch(self, blob: Blob, sources: Sequence[PeerId]) -> bool:
        store = self._blobs.store
        try:
            if not await store.is_intact(blob) and not store.path(blob).exists():  # else the offered size is wrong
                await self._blobs.fetch(blob, sources)
        except KairosError as error:
            logger.info("cannot get restic from a member: %s", error)
        return store.path(blob).exists()


def _installed(directory: Path) -> Path | None:
    """Return the unpacked program, unless it is missing or damaged. Its name ends with its own SHA-256."""
    make_directory(directory)
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        from kairos_volumes.pods import mount_of  # noqa: PLC0415 - a holder never needs it

        mount = str(mount_of(directory.resolve()).point)
        raise OperationError(
            f"restic cannot run from {directory}, because {mount} is mounted noexec. Remove that option from "
            f"/etc/fstab, and run as root: mount -o remount,bind,exec {shlex.quote(mount)}"
        )
    programs = directory.glob(f"program-{release.VERSION}-*")
    return next((each for each in programs if each.name.endswith(file_digest(each))), None)


def _unpack(file: Path) -> Path:
    """Unpack a verified release file beside itself, and delete what other versions have left."""
    for old in (*file.parent.glob("program-*"), *file.parent.glob("restic_*.bz2")):
        if old.name not in map(release.file_name, release.SHA256):
            old.unlink()
    draft = file.with_name("program-draft")
    try:
        with bz2.open(file) as packed, draft.open("wb") as unpacked:
            shutil.copyfileobj(packed, unpacked)
        draft.chmod(0o700)
        commit(draft, program := file.with_name(f"program-{release.VERSION}-{file_digest(draft)}"))
    finally:
        draft.unlink(missing_ok=True)
    return program
