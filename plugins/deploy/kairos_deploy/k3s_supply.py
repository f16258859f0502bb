"""Pins the k3s version, and brings k3s to machines that cannot download it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import click

from kairos_app.cli.output import printable
from kairos_core import KairosError
from kairos_deploy.config_file import RELEASE, ConfigFile
from kairos_deploy.facts import Facts, disk_problems
from kairos_deploy.k3s_copies import K3sCopies
from kairos_deploy.kept_release import ClusterRelease
from kairos_deploy.machine import Machine
from kairos_deploy.new_config import Choices, k3s_upgrader
from kairos_deploy.processes import DeployError, run_kairos
from kairos_sdk.engine.release_source import ReleaseSource
from kairos_sdk.system.directories import cache_directory

REPLACEABLE = "/usr/local/bin/k3s"
"""The only k3s binary that the engine replaces with another version."""


async def choose_version(
    machines: Sequence[Machine], choices: Choices, config: ConfigFile | None, *, has_cluster: bool = False
) -> str | None:
    """Return the k3s version to pin, or None if the machines have their own k3s builds. Raises DeployError.

    The version of a machine that is already a node wins over a channel, which may have moved on.
    """
    nodes = [machine for machine in machines if machine.facts.get("kubernetes")]
    if choices.k3s_version or (choices.source and not (nodes or has_cluster)):
        return await choices.choose_k3s(config)
    versions = {machine.facts.get("k3s") for machine in nodes or machines}
    if nodes or not has_cluster:
        _refuse_old(nodes or machines)
    if len(versions) == 1 and RELEASE.fullmatch(version := min(versions)) and (nodes or not has_cluster):
        return version
    if all(machine.facts.get("program.k3s") for machine in machines):
        return None
    if config and has_cluster:
        raise DeployError(
            f"{config.path} pins no k3s version, so a new machine could get a newer version than the masters. Give "
            "the masters' version (see kubectl get nodes) with --k3s-version."
        )
    return await choices.choose_k3s(config)


def _refuse_old(machines: Sequence[Machine]) -> None:
    for machine in machines:
        if problem := k3s_upgrader().version_problem(machine.facts.get("k3s")):
            advice = "Upgrade it" if machine.facts.get("kubernetes") else "Remove that file, or add --k3s-version"
            place = f"{machine.facts.get('program.k3s') or 'k3s'} on {machine.name}"
            raise DeployError(printable(f"nothing was changed, because {problem}, which {place} is. {advice}."))


class K3sSupply:
    """Copies the pinned k3s version and its images to the machines that may reach no registry.

    These are all machines with `always_bring`, with a directory, or with a mirror that has the images. Otherwise they
    are those that cannot download k3s. If the `cluster` has files of k3s, their version counts, and a machine gets
    a copy only with `always_bring`, or if they lack its images.
    """

    def __init__(
        self, config: ConfigFile, choices: Choices, *, always_bring: bool, cluster: ClusterRelease | None = None
    ) -> None:
        is_managed = config.summary.engine == "k3s" and not config.install_setting("source")
        self._pinned = config.install_setting("version") if is_managed else ""
        self._cluster = cluster or ClusterRelease()
        self._version = self._pinned and (self._cluster.version or self._pinned)
        self._prefers_peers = not always_bring
        self.brought: dict[str, list[Path]] = {}
        """The files that machines have got, by CPU architecture."""
        self._their_url = config.install_setting("url")
        self._our_url = choices.releases(config).mirror if is_managed else ""
        self._proxy = config.summary.proxy_variables
        self._source = choices.source
        self.always_brings = always_bring or choices.source is not None
        self._lock = asyncio.Lock()
        self._downloads: dict[str, list[Path] | KairosError] = {}

    async def stage(self, machine: Machine, copies: K3sCopies) -> bool:
        """Begin to copy k3s to a machine if needed, and return True if it will have a copy. Raises DeployError.

        Unless `always_brings`, the machine needs its Kairos first, to try a download.
        """
        facts = machine.facts
        version = self._version
        if self._source and not version:
            machine.say("warning: gets neither Kubernetes nor images from the directory, because it has its own")
        if not version or (facts.get("k3s") == version and not self.always_brings):
            return False
        if problem := k3s_upgrader().version_problem(version):
            raise DeployError(f"{problem}. Set k3s.install.version in the cluster's file to a newer version.")
        if facts.get("k3s") not in (version, self._pinned) and facts.get("program.k3s") not in ("", REPLACEABLE):
            raise DeployError(
                f"{facts.get('program.k3s')} is k3s {facts.get('k3s')}, not {version}, and Kairos does not replace "
                "this binary. Remove the file."
            )
        if self._comes_from_peers(facts):
            return facts.has("brought-k3s")  # an earlier copy stays in use
        if not self.always_brings and not facts.has("brought-k3s"):
            if not await machine.can_download_k3s(version, self._their_url, self._proxy):
                machine.say(f"cannot download k3s {version}, so it gets a copy from here")
            elif not await self._has_mirror_with_images(facts.arch):
                return False
        files = await self._files(facts.arch)
        # The engine copies the files if it cannot link them, and a master keeps a second copy.
        for problem in disk_problems(facts, 2 * sum(file.stat().st_size for file in files) >> 20):
            raise DeployError(problem)
        is_unsure = self._source or self._our_url.startswith("file:")  # there, a file's place may not tell its version
        await copies.start(machine, files, version if is_unsure else "")
        self.brought[facts.arch] = files
        return True

    def _comes_from_peers(self, facts: Facts) -> bool:
        """Only an upgrade's files replace a k3s that a machine has already."""
        is_taken = facts.get("k3s") in ("", self._version) or self._version != self._pinned
        return self._prefers_peers and is_taken and self._cluster.is_complete_for(facts.arch)

    async def _has_mirror_with_images(self, arch: str) -> bool:
        try:
            return bool(self._their_url) and any(".tar" in file.name for file in await self._files(arch))
        except KairosError:  # only the machines may reach the mirror
            return False

    async def _files(self, arch: str) -> list[Path]:
        """Return the binary, followed by its checksums and the images. Raises KairosError."""
        async with self._lock:
            if arch not in self._downloads:
                try:
                    self._downloads[arch] = await self._get(arch)
                except KairosError as error:
                    self._downloads[arch] = error
        result = self._downloads[arch]
        if isinstance(result, KairosError):
            raise result
        return result

    async def _get(self, arch: str) -> list[Path]:
        if self._source:
            return await asyncio.to_thread(self._find, self._source, arch)
        cache = cache_directory() / "k3s-releases" / self._version
        options = (f"--arch={arch}", f"--url={self._our_url}")
        output = await run_kairos("k3s", "download", *options, self._version, str(cache))
        for line in output.stderr.splitlines():
            click.echo(printable(line), err=True)
        return [Path(line) for line in output.stdout.splitlines()]

    def _find(self, source: ReleaseSource, arch: str) -> list[Path]:
        assert source.directory is not None
        found = source.files(k3s_upgrader(), self._version, arch, images=False)
        program = found.pop("k3s")
        if not program.is_verified:
            click.echo(f"Warning: {program.path} is not verified, because {program.checksums} is missing.", err=True)
        if not found:
            click.echo(f"Warning: {source.directory.path} has no images, so the machines need a registry.", err=True)
        checksums = program.path.with_name(program.checksums)
        return [program.path, *filter(Path.is_file, [checksums]), *(each.path for each in found.values())]
