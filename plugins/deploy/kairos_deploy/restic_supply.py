"""Brings restic, which the plugin `volumes` runs, to machines that cannot download it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kairos_deploy.archives import sha256_of
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import Facts
from kairos_deploy.machine import Machine, on_each
from kairos_deploy.processes import DeployError, run_kairos
from kairos_sdk.system.directories import cache_directory

DIRECTORY = "/var/lib/kairos/volumes/restic"
"""The agent looks for the release file here, and verifies it."""

CHECK_TIMEOUT = 12.0
"""Seconds after which a machine counts as unable to download."""

TIMEOUT = 120.0
"""Seconds for a slow download together with its copy."""


async def bring_restic(machines: Sequence[Machine], config: ConfigFile, *, always: bool) -> None:
    """Copy restic to the installed machines that need it. A failure is only a warning.

    The machines do not know this machine's mirror, so with one they all get a copy.
    """
    mirror = os.environ.get("KAIROS_RESTIC_URL")
    settings = config.summary.settings.get("p2p.volumes")
    if mirror == "off" or getattr(settings, "restic", None) or getattr(settings, "enable", None) is False:
        return
    lock = asyncio.Lock()
    downloads = dict[str, Path | DeployError]()

    async def download(arch: str) -> Path:
        cache = cache_directory() / "restic-releases"
        async with lock:
            try:
                if arch not in downloads:
                    output = await run_kairos("volume", "fetch-restic", f"--arch={arch}", str(cache))
                    downloads[arch] = Path(output.stdout.strip())
            except DeployError as error:
                downloads[arch] = error
        if isinstance(result := downloads[arch], DeployError):
            raise result
        return result

    async def bring(machine: Machine) -> None:
        try:
            async with asyncio.timeout(TIMEOUT):
                if always or mirror or await _cannot_download(machine):
                    await _copy(await download(machine.facts.arch), machine)
        except (DeployError, OSError) as error:
            reason = str(error) or "the copy takes too long. Run this command again"
            machine.say(f"warning: backups of volumes need restic, which was not copied: {reason}")

    await on_each(machines, bring)


async def _cannot_download(machine: Machine) -> bool:
    with suppress(DeployError):  # a firewall drops the packets
        return Facts(await machine.ssh.step("check_restic_download", timeout=CHECK_TIMEOUT)).has("no-download")
    return True


async def _copy(file: Path, machine: Machine) -> None:
    target = f"{DIRECTORY}/{file.name}"
    digest = await asyncio.to_thread(sha256_of, file)
    if not Facts(await machine.ssh.step("begin_restic", target, digest)).has("restic"):
        machine.say(f"copying {file.name}")
        await machine.ssh.upload(file, f"{target}.new")
        await machine.ssh.step("commit_restic", target, digest)
