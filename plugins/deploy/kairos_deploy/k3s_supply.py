"""Pins the k3s version, and brings k3s to machines that cannot download it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import click

from kairos_app.cli.output import printable
from kairos_deploy.config_file import RELEASE, ConfigFile
from kairos_deploy.facts import disk_problems
from kairos_deploy.machine import Machine
from kairos_deploy.new_config import Choices, resolve_k3s_version
from kairos_deploy.processes import DeployError, run_kairos
from kairos_sdk.system.directories import cache_directory

REPLACEABLE = "/usr/local/bin/k3s"
"""The only k3s binary that the engine replaces with another version."""


async def choose_version(
    machines: Sequence[Machine], choices: Choices, config: ConfigFile | None, *, has_cluster: bool = False
) -> str | None:
    """Return the k3s version to pin, or None if the machines have their own k3s builds. Raises DeployError.

    The version of a machine that is already a node wins over a channel, which may have moved on.
    """
    channel_url = choices.k3s_channel_url or (config.install_setting("channel_url") if config else None)
    if choices.k3s_version:
        return await resolve_k3s_version(choices.k3s_version, channel_url)
    nodes = [machine for machine in machines if machine.facts.get("kubernetes")]
    versions = {machine.facts.get("k3s") for machine in nodes or machines}
    if len(versions) == 1 and RELEASE.fullmatch(version := min(versions)) and (nodes or not has_cluster):
        return version
    if all(machine.facts.get("program.k3s") for machine in machines):
        return None
    if config and has_cluster:
        raise DeployError(
            f"{config.path} pins no k3s version, so a new machine could get a newer version than the masters. Give "
            "the masters' version (see kubectl get nodes) with --k3s-version."
        )
    return await resolve_k3s_version((config and config.install_setting("channel")) or "stable", channel_url)


class K3sSupply:
    """Copies the pinned k3s version to machines that cannot download it, or to all machines with `always_bring`."""

    def __init__(self, config: ConfigFile, choices: Choices, *, always_bring: bool) -> None:
        is_managed = config.summary.engine == "k3s" and not config.install_setting("source")
        self._version = config.install_setting("version") if is_managed else ""
        self._their_url = config.install_setting("url")
        self._our_url = choices.k3s_url or self._their_url
        self._always_bring = always_bring
        self._lock = asyncio.Lock()
        self._downloads: dict[str, list[Path] | DeployError] = {}

    async def stage(self, machine: Machine) -> bool:
        """Copy k3s to a machine if needed, and return True if it was copied. Raises DeployError."""
        facts = machine.facts
        version = self._version
        if not version or (facts.get("k3s") == version and not self._always_bring):
            return False
        if facts.get("k3s") != version and facts.get("program.k3s") not in ("", REPLACEABLE):
            raise DeployError(
                f"{facts.get('program.k3s')} is k3s {facts.get('k3s')}, not {version}, and Kairos does not replace "
                "this binary. Remove the file."
            )
        if not self._always_bring and not facts.has("brought-k3s"):
            if await machine.can_download_k3s(version, self._their_url):
                return False
            machine.say(f"cannot download k3s {version}, so it gets a copy from here")
        files = await self._download(facts.arch)
        # The engine copies the images once more, into k3s' data directory.
        for problem in disk_problems(facts, 2 * sum(file.stat().st_size for file in files) >> 20):
            raise DeployError(problem)
        await machine.stage_k3s(files)
        return True

    async def _download(self, arch: str) -> list[Path]:
        async with self._lock:
            if arch not in self._downloads:
                cache = cache_directory() / "k3s-releases"
                options = (f"--arch={arch}", f"--url={self._our_url}")
                try:
                    output = await run_kairos("k3s", "download", *options, self._version, str(cache / self._version))
                except DeployError as error:
                    self._downloads[arch] = error
                else:
                    self._downloads[arch] = [Path(line) for line in output.stdout.splitlines()]
                    for line in output.stderr.splitlines():
                        click.echo(printable(line), err=True)
        result = self._downloads[arch]
        if isinstance(result, DeployError):
            raise result
        return result
