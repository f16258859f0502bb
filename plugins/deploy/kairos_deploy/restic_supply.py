"""Brings restic, which the plugin `volumes` runs, to machines that cannot download it."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from kairos_app.cli.plugins.plugin_commands import plugin_command_names
from kairos_deploy.archives import sha256_of
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import Facts
from kairos_deploy.machine import Machine, on_each
from kairos_deploy.processes import DeployError, run_kairos
from kairos_sdk.engine.release_source import ReleaseSource
from kairos_sdk.errors import disk_errors
from kairos_sdk.system.directories import cache_directory

DIRECTORY = "/var/lib/kairos/volumes/restic"
"""The agent looks for the release file here, and verifies it."""

CHECK_TIMEOUT = 12.0
"""Seconds after which a machine counts as unable to download."""

TIMEOUT = 120.0
"""Seconds for a slow download together with its copy."""


async def fetch_restic(config: ConfigFile | None, arch: str, directory: Path, earlier: Path | None) -> Path | None:
    """Download restic into a directory, unless `earlier` is that file. Return None if no machine needs it.

    Raises KairosError.
    """
    if "volume" not in plugin_command_names() or (config and not _is_needed(config)):
        return None
    if os.environ.get("KAIROS_RESTIC_URL") == "off":
        click.echo("Warning: restic is left out, because KAIROS_RESTIC_URL is off.", err=True)
        return None
    if earlier:
        with disk_errors(f"copy {earlier}"):
            await asyncio.to_thread(shutil.copyfile, earlier, directory / earlier.name)
    click.echo(f"Getting restic for {arch}.")
    return await _download(arch, directory)


async def bring_restic(
    machines: Sequence[Machine], config: ConfigFile, *, always: bool, source: ReleaseSource | None = None
) -> None:
    """Copy restic to the installed machines that need it. A failure is only a warning.

    The machines do not know this machine's mirror, so with one they all get a copy. So they do from `source`.
    """
    mirror = os.environ.get("KAIROS_RESTIC_URL")
    directory = source.directory if source else None
    if not _is_needed(config):
        return
    lock = asyncio.Lock()
    downloads = dict[str, Path | DeployError]()

    async def download(arch: str) -> Path:
        cache = cache_directory() / "restic-releases"
        async with lock:
            try:
                if arch not in downloads:
                    downloads[arch] = await _download(arch, cache)
            except DeployError as error:
                downloads[arch] = error
        if isinstance(result := downloads[arch], DeployError):
            raise result
        return result

    async def bring(machine: Machine) -> None:
        given = directory.restic(machine.facts.arch) if directory else None
        try:
            async with asyncio.timeout(TIMEOUT):
                if given:
                    await _copy(given, machine)
                elif mirror != "off" and (always or mirror or await _cannot_download(machine, config)):
                    await _copy(await download(machine.facts.arch), machine)
        except (DeployError, OSError) as error:
            reason = str(error) or "the copy takes too long. Run this command again"
            machine.say(f"warning: backups of volumes need restic, which was not copied: {reason}")

    await on_each(machines, bring)


def _is_needed(config: ConfigFile) -> bool:
    settings = config.summary.settings.get("p2p.volumes")
    return not getattr(settings, "restic", None) and getattr(settings, "enable", None) is not False


async def _download(arch: str, directory: Path) -> Path:
    output = await run_kairos("volume", "fetch-restic", f"--arch={arch}", str(directory))
    return Path(output.stdout.strip())


async def _cannot_download(machine: Machine, config: ConfigFile) -> bool:
    with suppress(DeployError):  # a firewall drops the packets
        report = await machine.ssh.step("check_restic_download", *config.summary.proxy_variables, timeout=CHECK_TIMEOUT)
        return Facts(report).has("no-download")
    return True


async def _copy(file: Path, machine: Machine) -> None:
    target = f"{DIRECTORY}/{file.name}"
    digest = await asyncio.to_thread(sha256_of, file)
    if not Facts(await machine.ssh.step("begin_restic", target, digest)).has("restic"):
        machine.say(f"copying {file.name}")
        await machine.ssh.upload(file, f"{target}.new")
        await machine.ssh.step("commit_restic", target, digest)
