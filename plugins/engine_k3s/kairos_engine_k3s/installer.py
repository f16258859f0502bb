"""Provides the configured version of k3s: finds, copies or downloads it."""

from __future__ import annotations

import asyncio
import logging
import os
import platform
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core import EngineError
from kairos_core.interfaces.changes import SettingChange
from kairos_core.version import is_older, version_numbers
from kairos_engine_k3s.binary import (
    MISSING,
    PROGRAM,
    find_program,
    program_version,
    put_program,
    remove_partial_downloads,
    unpack_program,
)
from kairos_engine_k3s.download_servers import may_download, mirrors_of
from kairos_engine_k3s.effects import version_change
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME, IMPORTS, LAST_IMPORT, NEVER_READY, VERSION_SETTING
from kairos_engine_k3s.release import (
    CHANNELS,
    RELEASES,
    STABLE,
    Progress,
    asset_url,
    assets_of,
    channel_url,
    checked_version,
    parse_sums,
    version_problem,
)
from kairos_engine_k3s.settings import Install
from kairos_sdk.engine.etcd_versions import etcd_step_problem
from kairos_sdk.host.blocking import finish_in_thread, in_thread
from kairos_sdk.host.nftables import MOVED_BUNDLE
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

if TYPE_CHECKING:
    from collections.abc import Callable

    from kairos_core.interfaces.upgrade import MirrorScope
    from kairos_engine_k3s.upgrade import K3sUpgrader

AGAIN = 600.0
"""Seconds until a rejected file is tried again. The engine is applied every 10 s, and each attempt would cost 70 MB."""

REPLACE_OLD = "replace or remove that file, or use an OS image with a newer k3s"

_log = logging.getLogger(__name__)


class Installer:
    """Installs k3s, and its images for air-gapped machines.

    Without `install.version` an installed k3s is kept, whatever its version: channels change, and restarting the agent
    must not upgrade a node. A k3s that another tool has upgraded is kept, because an older one may not open its data.
    Once k3s has been ready, a new `install.version` replaces nothing: only `kairos upgrade kubernetes` keeps the order
    of the machines, and takes a backup.
    """

    def __init__(
        self,
        install: Install,
        disk: Disk,
        *,
        arguments: tuple[str, ...] = (),
        mirror: Callable[[], MirrorScope] | None = None,
    ) -> None:
        self._mirror = mirror
        self._install = install
        self._arguments = arguments
        self._disk = disk
        self._machine = platform.machine()
        self._assets = assets_of(self._machine)
        self.progress: Progress | None = None  # set during a download
        self._may_be_new = True
        self._refused: dict[str, tuple[float, str]] = {}  # rejected source -> (next attempt, reason)

    @cached_property
    def upgrader(self) -> K3sUpgrader:
        """The upgrader of this machine's k3s."""
        from kairos_engine_k3s.upgrade import K3sUpgrader  # noqa: PLC0415 - a node may never run Kubernetes

        return K3sUpgrader(self._disk, HOME, self._install.source, arguments=self._arguments, mirror=self._mirror)

    def version_to_run(self, installed: str | None) -> str | None:
        """Return the version that `provide_program` will provide, if that is known. Raises EngineError."""
        if ordered := self.upgrader.ordered:
            return installed or ordered
        if installed and (self._is_setting_late() or self._is_unasked_downgrade(installed)):
            return installed
        return self._pinned_version() or installed

    async def refused_change(self) -> list[SettingChange]:
        """Return the refusal of an `install.version` that has changed too late, if it has. Raises EngineError."""
        if await asyncio.to_thread(self._is_setting_late) and (installed := await self.upgrader.installed()):
            return list(version_change(self._install.version, installed))
        return []

    async def note_ready(self, data_directory: str) -> None:
        """Record that k3s has been ready. Raises EngineError."""
        if self._may_be_new:
            with suppress(EngineError):  # the user's directory of images may be read-only
                await asyncio.to_thread(self._disk.remove, f"{data_directory}/{LAST_IMPORT}")
            await asyncio.to_thread(self._disk.remove, NEVER_READY)
            self._may_be_new = False

    async def check_etcd(self) -> None:
        """Raise EngineError if `install.version` would bring an etcd that must not get this machine's data."""
        if not self._install.version or not await asyncio.to_thread(self.upgrader.has_etcd):
            return
        installed = await self.upgrader.installed() or ""
        if problem := etcd_step_problem(self.upgrader.etcd_versions, installed, self.version_to_run(installed) or ""):
            raise EngineError(f"set k3s.install.version back on this machine, because {problem}")

    def has_run(self) -> bool:
        """Return True if k3s has run on this machine. Its data outlasts a lost record. Blocks. Raises EngineError."""
        traces = (self._disk.path(f"{DATA_DIRECTORY}/{name}") for name in ("server/db", "agent/kubelet.kubeconfig"))
        return bool(self._disk.state().service) or any(map(os.path.exists, traces))

    def has_source(self) -> bool:
        """Return True if a missing k3s can be installed. Blocks. Raises EngineError.

        The default channel does not count where k3s has run, because its release would upgrade the data unasked.
        """
        install = self._install
        if install.source is not None or install.asks_for_download:
            return True
        return may_download(install) and bool(self._cluster_version() or not self.has_run())

    async def provide_program(self) -> str:
        """Install or replace k3s if needed, and return its path. Raises EngineError.

        A k3s that is too old is neither installed nor started for the first time. One that has run keeps running.
        """
        program = await self._find_or_install()
        if not await asyncio.to_thread(self.has_run):
            if problem := version_problem(await program_version(program)):
                raise EngineError(f"{problem}, which {program} is. To fix it: {REPLACE_OLD}.")
            await finish_in_thread(self._disk.write, File(NEVER_READY, ""))
            self._may_be_new = True
        if self._disk.read(VERSION_SETTING) != self._install.version and not await self.refused_change():
            with suppress(EngineError):  # a full disk must not stop k3s
                await finish_in_thread(self._disk.write, File(VERSION_SETTING, self._install.version))
        return program

    async def provide_early(self, data_directory: str) -> None:
        """Provide k3s and its images, and unpack k3s, unless it has run here. Raises EngineError.

        Without `install.version`, the masters decide on the version, so nothing is installed before they run.
        """
        if not self._install.version or await asyncio.to_thread(self.has_run):
            return
        await self.unpack(data_directory)
        await self.provide_images(data_directory)

    async def unpack(self, data_directory: str) -> None:
        """Provide k3s, and let it unpack the programs that it contains. Raises EngineError."""
        program = await self.provide_program()
        await finish_in_thread(partial(self._disk.remember, data_directory=data_directory))  # for the removal
        await unpack_program(program, self._disk.path(data_directory))
        if data_directory != DATA_DIRECTORY:
            with suppress(OSError):  # it exists already, or the firewall reports that nft is missing
                link = self._disk.path(MOVED_BUNDLE)
                await asyncio.to_thread(link.symlink_to, self._disk.path(f"{data_directory}/data/current/bin/aux"))

    async def _find_or_install(self) -> str:
        from kairos_engine_k3s.airgap import program_in  # noqa: PLC0415 - a node may never run Kubernetes

        install = self._install
        found = await asyncio.to_thread(find_program, self._disk.root)
        if ordered := self.upgrader.ordered:
            if found is None:
                await self.upgrader.switch(ordered)
            return found or str(self._disk.path(PROGRAM))
        if found is not None and await asyncio.to_thread(self._is_setting_late):
            return found
        pinned = version_numbers(self._pinned_version())
        of_masters = version_numbers(self.upgrader.cluster_version)
        if pinned and of_masters and pinned[:2] > of_masters[:2]:
            raise EngineError(
                f"k3s.install.version is {install.version}, which is newer than the masters' version. Change it to "
                f"{self.upgrader.cluster_version}, and restart the agent."
            )
        if found is not None and (not install.version or await self._is_wanted(found)):
            return found
        if found is None and not await asyncio.to_thread(self.has_source):
            raise EngineError(MISSING)
        _refuse_old(self._pinned_version(), "which k3s.install.version names")
        source = await asyncio.to_thread(program_in, install.source, self._assets)
        if source is not None:
            return await self._copied(source)
        if may_download(install):
            return await self._downloaded()
        names = "k3s" if self._assets.program == "k3s" else f"{self._assets.program} or k3s"
        raise EngineError(
            f"{install.source} holds no k3s binary (a file named {names}). Add the binary, or set "
            "k3s.install.version or k3s.install.channel to download it."
        )

    async def provide_images(self, data_directory: str) -> None:
        """Copy the container images from the air-gap directory to k3s' import directory. Raises EngineError."""
        from kairos_engine_k3s import airgap  # noqa: PLC0415 - a node may never run Kubernetes

        disk = self._disk
        source = self._install.source
        has_upgrade_images = await finish_in_thread(self.upgrader.provide_images, f"{data_directory}/{IMPORTS}")
        own = await asyncio.to_thread(airgap.images_in, source, self._assets)
        further = await asyncio.to_thread(airgap.further_images_in, source, self._assets)
        for archive in filter(None, (own, *further)):
            copy = airgap.copy_images if archive == own else airgap.copy_further_images
            with self._with_backoff(await asyncio.to_thread(_signature, archive)):
                await in_thread(partial(copy, archive, data_directory, disk, self._assets))
        if has_upgrade_images or further or (await asyncio.to_thread(disk.state)).images:
            await asyncio.to_thread(airgap.enable_import_cache, data_directory, disk)
            if await asyncio.to_thread(disk.path(NEVER_READY).exists):
                await asyncio.to_thread(airgap.let_kubelet_wait, data_directory, disk)

    def _is_setting_late(self) -> bool:
        """Return True if `install.version` has got a new value since k3s was ready. Raises EngineError."""
        is_new = bool(self._install.version) and self._disk.read(VERSION_SETTING) != self._install.version
        return is_new and self.has_run() and not self._disk.path(NEVER_READY).exists()

    def _pinned_version(self) -> str:
        """Return the value of `install.version` that counts if k3s is missing. Raises EngineError."""
        earlier = self._disk.read(VERSION_SETTING) if self._is_setting_late() else ""
        return earlier or self._install.version

    def _is_unasked_downgrade(self, installed: str) -> bool:
        """Return True if k3s is newer than `install.version`, and the operator has not changed that setting since."""
        if not is_older(self._install.version, installed):
            return False
        applied = self._disk.read(VERSION_SETTING)
        if applied is not None:
            return applied == self._install.version
        return installed == self.upgrader.cluster_version

    async def _is_wanted(self, found: str) -> bool:
        """Return True if the installed k3s stays. Raises EngineError if it should be replaced, but may not be."""
        reported = await program_version(found)
        if reported == self.version_to_run(reported):
            return True
        if found != str(self._disk.path(PROGRAM)):
            raise EngineError(
                f"{found} is k3s {reported}, but k3s.install.version is {self._install.version}. Kairos did not "
                "install it and will not change it. Remove or replace that file, or remove the setting."
            )
        return False

    async def _copied(self, source: Path) -> str:
        from kairos_engine_k3s.airgap import copy_verified  # noqa: PLC0415 - a node may never run Kubernetes

        draft = self._disk.path(PROGRAM).with_name(".k3s.new")
        with self._with_backoff(await asyncio.to_thread(_signature, source)):
            await in_thread(lambda stopped: copy_verified(source, draft, self._assets, stopped))
            return await self._put(draft, self._pinned_version(), str(source))

    async def _downloaded(self) -> str:
        version = self._pinned_version() or self._cluster_version() or await in_thread(self._channel_version)
        _refuse_old(version, "which the masters or the channel have")
        url = self._url_of(version, self._assets.program)
        draft = self._disk.path(PROGRAM).with_name(f".k3s.{version}.part")
        with self._with_backoff(url):
            _log.info("installing k3s %s from %s", version, url)
            self.progress = progress = Progress(version)
            try:
                await in_thread(lambda stopped: self._fetch(progress, url, draft, stopped))
            finally:
                self.progress = None
            return await self._put(draft, version, url)

    def _url_of(self, version: str, name: str) -> str:
        mirror, _ = mirrors_of(self._install)
        return asset_url(mirror or RELEASES, version, name)

    def _cluster_version(self) -> str:
        """Return the masters' version if it names a release. The channel may have moved on, past the masters."""
        with suppress(ValueError):
            return checked_version(self.upgrader.cluster_version)
        return ""

    def _channel_version(self, stopped: threading.Event) -> str:
        from kairos_engine_k3s.download import Downloader  # noqa: PLC0415 - a node may never run Kubernetes

        channel = self._install.channel or STABLE
        _, mirror = mirrors_of(self._install)
        url = channel_url(mirror or CHANNELS, channel)
        advice = f"Check k3s.install.channel ({channel}) and k3s.install.channel_url, or set k3s.install.version."
        return Downloader(stopped).channel(url, advice)

    def _fetch(self, progress: Progress, url: str, draft: Path, stopped: threading.Event) -> None:
        from kairos_engine_k3s.download import Downloader  # noqa: PLC0415 - as above

        version = progress.version
        advice = (
            f"Is there a {version} for this machine ({self._machine})? Check k3s.install.version and k3s.install.url."
        )
        remove_partial_downloads(draft.parent, but=draft)
        downloader = Downloader(stopped, progress=progress)
        sums = self._url_of(version, self._assets.sums)
        digest = parse_sums(downloader.text(sums, advice)).get(self._assets.program)
        if digest is None:
            raise EngineError(f"{sums} has no checksum of {self._assets.program}, so it cannot be verified. {advice}")
        downloader.file(url, draft, digest, advice)

    async def _put(self, draft: Path, version: str, origin: str) -> str:
        """Install a new k3s binary if it runs and has the right version, and return its path. Raises EngineError."""
        try:
            await asyncio.to_thread(draft.chmod, 0o755)  # its checksum was right
            reported = await self._version_of(draft, origin)
            if version and reported != version:
                raise InvalidReleaseError(f"{origin} is k3s {reported}, not {version}. Check the k3s.install settings.")
            if problem := version_problem(reported):
                raise InvalidReleaseError(f"{problem}, which {origin} is. Put a newer k3s there.")
        except InvalidReleaseError:
            await asyncio.to_thread(draft.unlink, missing_ok=True)
            raise
        return await finish_in_thread(put_program, draft, self._disk)

    async def _version_of(self, draft: Path, origin: str) -> str:
        try:
            return await program_version(str(draft))
        except EngineError as error:
            raise InvalidReleaseError(
                f"{origin} is not a k3s binary for this machine ({self._machine}): {error}"
            ) from None

    @contextmanager
    def _with_backoff(self, what: str) -> Iterator[None]:
        """After a source delivers an invalid k3s release, do not retry it for `AGAIN` seconds. Raises EngineError."""
        until, reason = self._refused.get(what, (0.0, ""))
        if time.monotonic() < until:
            raise EngineError(reason)
        try:
            yield
        except InvalidReleaseError as error:
            reason = f"{error} The next try is after {AGAIN / 60:.0f} minutes, or when the agent starts."
            self._refused[what] = time.monotonic() + AGAIN, reason
            raise InvalidReleaseError(reason) from None


def _refuse_old(version: str, origin: str) -> None:
    if problem := version_problem(version):
        raise EngineError(f"{problem}, {origin}. Set k3s.install.version to a newer one, and restart the agent.")


def _signature(file: Path) -> str:
    """Return a file's path, size and mtime, which show whether a rejected install file has been replaced."""
    try:
        state = file.stat()
    except OSError:
        return str(file)
    return f"{file} {state.st_size} {state.st_mtime_ns}"
