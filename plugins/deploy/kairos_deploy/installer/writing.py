"""Writes an installer on the laptop, and decides whether its machines may start the cluster."""

import asyncio
import os
import shlex
import tempfile
import time
from pathlib import Path

import click

from kairos_app.api.clusters import remember_cluster
from kairos_app.cli.kubectl.exec_entry import credential_file
from kairos_core import ConfigError
from kairos_core.system import IS_WINDOWS
from kairos_core.system.files import is_present, open_private
from kairos_deploy.builder.wheels import MACHINES
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.installer.contents import DAY, START_DAYS, Cluster, pack_installer
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.worker_file import worker_file


def check_target(target: Path) -> None:
    """Raise ConfigError if an installer cannot get this path."""
    if is_present(target):
        raise ConfigError(f"{target} already exists. Delete it, or give --installer another name.")
    if not target.parent.is_dir():
        raise ConfigError(f"cannot write {target}: {target.parent} is not a directory. Give --installer another path.")


def write_installer(target: Path, config: ConfigFile, *, join: bool | None) -> None:
    """Write a new, private installer, and print what to do with it. Raises KairosError.

    `join` is the value of --join or --no-join.
    """
    unix_now = time.time()
    deadline = _start_deadline(config, unix_now, join=join)
    may_start = unix_now < deadline
    cluster = Cluster(
        config=(config if may_start else worker_file(config)).text,
        written=unix_now,
        may_start_until=deadline if may_start else 0,
    )
    with tempfile.TemporaryDirectory() as scratch:
        archives = asyncio.run(_prepare_archives(Path(scratch)))
        try:
            _save(target, pack_installer(cluster, archives))
        except OSError as error:
            raise ConfigError(f"cannot write {target}: {error.strerror}. Give --installer another path.") from None
    click.echo(f"Wrote {target}. Keep it secret: it contains the network token.", err=True)
    if not IS_WINDOWS and target.stat().st_mode & 0o044:
        click.echo("Warning: its file system lets other users read it. Remove that disk afterwards.", err=True)
    if may_start:
        day = time.strftime("%Y-%m-%d %H:%M", time.localtime(deadline))
        click.echo(f"Until {day}, its machines can start a new cluster. Later ones only join.", err=True)
    else:
        click.echo("Its machines only join the existing cluster. For a new one, add --no-join.", err=True)
    click.echo(f"Next: copy it to each machine, and run there: sudo sh {shlex.quote(target.name)}", err=True)


async def _prepare_archives(scratch: Path) -> dict[str, Path]:
    supply = KairosSupply(None, (), scratch)
    for arch in MACHINES:
        await supply.prepare(arch)
    return {arch: supply.archive_for(arch).path for arch in MACHINES}


def _start_deadline(config: ConfigFile, unix_now: float, *, join: bool | None) -> float:
    """Return the time until which machines may start the cluster. By default, an old file counts as a used one."""
    if join is False:
        return unix_now + START_DAYS * DAY
    if join or _has_seen_cluster(config):
        return 0
    return min(config.path.stat().st_mtime, unix_now) + START_DAYS * DAY


def _has_seen_cluster(config: ConfigFile) -> bool:
    """Return True if this computer has deployed the cluster, or has got its kubeconfig."""
    cluster = remember_cluster(config.path, config.summary.network_id)
    return config.is_deployed or credential_file(cluster).exists()


def _save(target: Path, content: bytes) -> None:
    """Unlike `create_file`, this needs no hard link, which a USB stick with FAT lacks."""
    stream = open(target, "xb", opener=open_private)  # noqa: SIM115 - only a file that this call has made is deleted
    try:
        with stream:
            stream.write(content)
            stream.flush()
            os.fsync(stream.fileno())
    except BaseException:
        target.unlink()
        raise
