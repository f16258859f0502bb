"""Changes the version of k3s. Source: docs.k3s.io/upgrades/manual."""

from __future__ import annotations

import asyncio
import filecmp
import platform
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_core import EngineError, ReleaseFile
from kairos_core.interfaces.upgrade import MirrorScope
from kairos_core.version import version_numbers
from kairos_engine_k3s.airgap import further_images_in, images_in, is_intact, program_in
from kairos_engine_k3s.binary import find_program, program_version
from kairos_engine_k3s.download_servers import MIRROR_VARIABLES
from kairos_engine_k3s.launch import IMPORTS, VERSION_SETTING
from kairos_engine_k3s.packaged_manifests import remove_packaged_manifests
from kairos_engine_k3s.release import (
    CHANNELS,
    FIRST_BUILD,
    RELEASES,
    assets_of,
    channel_url,
    checked_mirror_url,
    checked_version,
    parse_version,
    version_problem,
)
from kairos_engine_k3s.removed_flags import announced_removal, observed_removal
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader
from kairos_sdk.errors import disk_errors
from kairos_sdk.service.definition import Home
from kairos_sdk.service.installed_files import Disk

_ETCD_VERSIONS = {
    "v1.31.0+k3s1": "3.5.13",
    "v1.32.11+k3s3": "3.5.26",
    "v1.33.0+k3s1": "3.5.21",
    "v1.33.7+k3s3": "3.5.26",
    "v1.33.11+k3s1": "3.6.7",
    "v1.34.0+k3s1": "3.6.4",
    "v1.36.2+k3s1": "3.6.12",
    "v1.37.0+k3s1": "3.7.0",
}
"""Source: the history of go.mod on k3s' release branches, and k3s#13494 for 1.32."""


class K3sUpgrader(BinaryUpgrader):
    """Replaces the k3s binary. k3s migrates its data when it starts. `source` is `k3s.install.source`."""

    engine = "k3s"
    url = RELEASES
    mirror_variables = MIRROR_VARIABLES
    programs = ("k3s",)
    first_build = FIRST_BUILD
    cgroup_v1_fix = "add --kubelet-arg=fail-cgroupv1=false to k3s.args and k3s-agent.args"
    import_directory = IMPORTS
    etcd_versions = _ETCD_VERSIONS
    etcd_directory = "server/db/etcd/member"
    etcd_database = f"{etcd_directory}/snap/db"

    def __init__(
        self,
        disk: Disk,
        home: Home,
        source: Path | None = None,
        *,
        arguments: Sequence[str] = (),
        mirror: Callable[[], MirrorScope] | None = None,
    ) -> None:
        super().__init__(disk, home, arguments=arguments, mirror=mirror)
        self._source = source
        self._assets = assets_of(platform.machine())

    def release_name(self, version: str) -> str:
        with suppress(ValueError):
            if name := checked_version(version):  # also that of a release candidate
                return name
        return super().release_name(version)

    def version_problem(self, version: str) -> str:
        return version_problem(version)

    def settings_problem(self, installed: str, version: str, program: Path) -> str:
        running = find_program(self.disk.root)
        problem = announced_removal(self.disk, version_numbers(installed), version_numbers(version))
        if problem or running is None:
            return problem
        return observed_removal(self.disk, running, str(program))

    def channel_release(self, channel: str, mirror: str = "") -> str:
        from kairos_engine_k3s.download import Downloader  # noqa: PLC0415 - an agent loads no HTTP client

        try:
            url = channel_url(checked_mirror_url(mirror) or CHANNELS, channel)
        except ValueError as error:
            raise EngineError(f"cannot use the mirror of the channels: {error}") from None
        return Downloader(threading.Event()).channel(url, "Check the channel's name and its URL.")

    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        assets = assets_of("armv7l" if architecture == "arm" else architecture)
        sums = f"{version}/{assets.sums}"
        return (
            ReleaseFile(name="k3s", path=f"{version}/{assets.program}", checksums=sums),
            ReleaseFile(name="images.tar.zst", path=f"{version}/{assets.images[0]}", checksums=sums, is_images=True),
        )

    async def switch(self, version: str) -> None:
        installed = await self._working_version()
        await super().switch(version)
        data = self.disk.state().data_directory
        if data and version_numbers(version)[:2] < version_numbers(installed)[:2]:
            with datastore_errors(f"remove the manifests of k3s {installed}"):
                await finish_in_thread(remove_packaged_manifests, self.disk, data)

    def has_copied_images(self) -> bool:
        return bool(self._given_archive()) or super().has_copied_images()

    async def local_files(self) -> Mapping[str, Path]:
        with disk_errors("read the files of k3s"):
            given = await asyncio.to_thread(self._given_files)
        return {**given, **await super().local_files()}

    def _given_archive(self) -> Path | None:
        """Return the image archive from `k3s.install.source`. The copy that k3s imports outlasts a USB stick."""
        copy = self.disk.state().images
        if copy and self.disk.path(copy).is_file():
            return self.disk.path(copy)
        return images_in(self._source, self._assets)

    def _given_files(self) -> dict[str, Path]:
        """Return the files from `k3s.install.source`. After an upgrade, its k3s and k3s' own images are outdated."""
        archive = self._given_archive()
        given = program_in(self._source, self._assets)
        program = self._installed_programs().get("k3s", given)
        if program is None or not program.is_file() or (self._source is None and archive is None):
            return {}
        further = further_images_in(self._source, self._assets)
        files = {"k3s": program, **{each.name: each for each in further}}
        if archive and self._is_installed(given, program):
            files[f"images.{archive.name.partition('.')[2]}"] = archive
        return files

    def _is_installed(self, given: Path | None, program: Path) -> bool:
        if given is None or not given.is_file():
            return not self.ordered
        if given != program and given.samefile(program):  # `cp` of another k3s would have changed both links
            return is_intact(given, self._assets)
        return filecmp.cmp(given, program)

    def expected_version(self) -> str:
        return self.ordered or self.disk.read(VERSION_SETTING) or ""

    def find(self, name: str) -> str | None:
        return find_program(self.disk.root)

    async def version_of(self, name: str, path: str) -> str:
        return parse_version(await program_version(path))
