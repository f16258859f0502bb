"""Brings Kairos to the machines, with those third-party plugins of this computer that run there."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from pathlib import Path

import click
from packaging.utils import canonicalize_name

from kairos_core.version import MINIMUM_VERSION, is_older
from kairos_deploy.archives import Archive, describe_archive, find_archive
from kairos_deploy.machine import Machine, SelfTestError, raise_for
from kairos_deploy.preflight import UNCHANGED
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.plugins import add_plugins
from kairos_deploy.shipping.repacking import Contents, read_contents
from kairos_sdk.host.releases import Release


class KairosSupply:
    """The archives of one deployment. `without` has the distributions that the user leaves out."""

    def __init__(self, release: Release | None, without: Collection[str], scratch: Path) -> None:
        self._release = release
        self._without = without
        self._scratch = scratch
        self._originals: dict[str, Archive] = {}
        self._archives: dict[str, Archive] = {}
        self._added: dict[str, list[str]] = {}
        self._contents: dict[str, Contents] = {}
        self._staged: dict[Machine, str] = {}

    async def prepare(self, arch: str) -> None:
        """Find or build the archive for an architecture, and print its plugins. Raises DeployError."""
        click.echo(f"Preparing Kairos for {arch}.")
        original = await find_archive(arch, self._release, self._scratch)
        shipment = await asyncio.to_thread(add_plugins, original.path, arch, dropped=self._without)
        for line in shipment.plan:
            click.echo(f"  {line}")
        shipment.warn()
        self._originals[arch] = original
        self._archives[arch] = original
        if shipment.path != original.path:
            self._archives[arch] = await asyncio.to_thread(describe_archive, shipment.path)
        self._added[arch] = shipment.added

    async def prepare_for(self, machines: Sequence[Machine]) -> None:
        """Prepare the archive for each of these machines' architectures. Raises DeployError."""
        for arch in sorted({machine.facts.arch for machine in machines}):
            try:
                await self.prepare(arch)
                _refuse_old(self._archives[arch])
            except DeployError as error:
                raise_for({machine: error for machine in machines if machine.facts.arch == arch}, UNCHANGED)

    def archive_for(self, arch: str) -> Archive:
        """Return the archive that `prepare` has made."""
        return self._archives[arch]

    def build_for(self, machine: Machine) -> str:
        return self._archives[machine.facts.arch].build

    def staged_builds(self, machine: Machine) -> set[str]:
        """Return the build that `unpack` has staged on a machine, if any. It lacks the plugins that fail there."""
        return {self._staged[machine]} if machine in self._staged else set()

    def version_for(self, machine: Machine, distribution: str) -> str:
        """Return the version of a package in a machine's archive, or "" if it lacks that. Raises DeployError."""
        arch = machine.facts.arch
        if arch not in self._contents:
            self._contents[arch] = read_contents(self._archives[arch].path)
        contents = self._contents[arch]
        package = contents.packages.get(distribution)
        return package.version if package and distribution not in contents.dropped else ""

    async def upload(self, machine: Machine) -> None:
        """Begin to stage a machine, and copy the archive unless the machine has that build. Raises DeployError."""
        archive = self._archives[machine.facts.arch]
        await machine.begin_staging(archive.build)
        if not machine.has_build(archive):
            await machine.upload_kairos(archive)

    async def unpack(self, machine: Machine, omitted: Collection[str]) -> None:
        """Unpack and test the upload, and copy it again without the added plugins that fail. Raises DeployError.

        `omitted` has the distributions that the cluster does without.
        """
        arch = machine.facts.arch
        archive = self._archives[arch]
        added = self._added[arch]
        skipped: set[str] = set()
        if unwanted := [name for name in added if name in omitted]:
            machine.say(f"leaving out {', '.join(unwanted)}, as the masters do")
        self._staged[machine] = archive.build
        while not machine.has_build(archive):
            try:
                if skipped:
                    await machine.upload_kairos(archive)
                await machine.unpack_kairos(archive, omitted)
                return
            except SelfTestError as error:
                if not added:
                    raise
                # A plugin that crashes Python leaves no name.
                named: set[str] = set(map(canonicalize_name, error.distributions))
                failed = [name for name in added if name in named] or added
                machine.say(f"warning: leaving out {', '.join(failed)}, because the self-test fails: {error.reason}")
            skipped.update(failed)
            original = self._originals[arch].path
            shipment = await asyncio.to_thread(add_plugins, original, arch, skipped=skipped, dropped=self._without)
            for name in sorted(set(added) - skipped - set(shipment.added)):
                machine.say(f"warning: also leaving out {name}, which needs one of these plugins")
            archive = await asyncio.to_thread(describe_archive, shipment.path)
            added = shipment.added
            self._staged[machine] = archive.build


def _refuse_old(archive: Archive) -> None:
    if is_older(archive.build, MINIMUM_VERSION):
        raise DeployError(
            f"{archive.path.name} is older than Kairos {MINIMUM_VERSION}, the oldest version that works with this one. "
            "Name a later release with --release, or renew the directory of --from: kairos fetch DIRECTORY"
        )
