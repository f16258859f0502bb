"""Finds or makes the self-contained archive of Kairos for a machine's CPU."""

from __future__ import annotations

import asyncio
import hashlib
import os
import platform
import re
import shutil
import sys
import tarfile
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import click

from kairos_app.install.tarball import Tree, entries, pack
from kairos_core import KairosError, __version__
from kairos_deploy.facts import ARCHITECTURES
from kairos_deploy.processes import DeployError, run_kairos
from kairos_sdk.engine.release_directory import ReleaseDirectory
from kairos_sdk.host.files import replacing
from kairos_sdk.host.releases import Release
from kairos_sdk.system.directories import cache_directory


@dataclass(frozen=True, slots=True)
class Archive:
    """A Kairos release archive on this machine. `build` identifies its contents."""

    path: Path
    sha256: str
    build: str


def sha256_of(file: Path) -> str:
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def archive_name(arch: str) -> str:
    """Return the file name of this version's archive."""
    return f"kairos-{__version__}-linux-{arch}.tar.gz"


def release_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options --release and --release-key."""
    location = click.option(
        "--release",
        envvar="KAIROS_RELEASE",
        metavar="DIRECTORY|URL",
        help="The archives of a release, and SHA256SUMS.  [default: build them from this installation]",
    )
    key = click.option(
        "--release-key",
        envvar="KAIROS_RELEASE_KEY",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        help="The SSH public key with which the SHA256SUMS of --release must be signed.",
    )
    return location(key(command))


def checked_release(location: str | None, key: Path | None) -> Release | None:
    """Return the release that the `release_options` name. Raises click.UsageError, ConfigError."""
    if not location:
        if key:
            raise click.UsageError("--release-key needs --release.")
        return None
    release = Release(location, key)
    if not (release.is_remote or Path(location).is_dir()):
        raise click.UsageError(f"--release must be a directory, or an https, http or file URL, not {location!r}.")
    return release


async def find_archive(arch: str, release: Release | Path | None, scratch: Path) -> Archive:
    """Take the archive from a release, or make it from this installation. Raises DeployError."""
    if isinstance(release, Path):
        release = Release(str(release))
    if release is not None:
        path = await asyncio.to_thread(_from_release, release, arch, scratch)
        await asyncio.to_thread(keep_if_fetched, path, arch)
    elif _runs_from_archive(arch):
        path = await asyncio.to_thread(_repack, Path(sys.prefix), arch, scratch)
    else:
        path = await _build(arch)
    return await asyncio.to_thread(describe_archive, path)


async def _build(arch: str) -> Path:
    try:
        return Path((await run_kairos("build-archive", "--official", arch)).stdout.splitlines()[-1])
    except DeployError:
        kept = _kept_archives(arch) / archive_name(arch)
        if not kept.is_file():
            raise
        click.echo(f"Cannot build Kairos {__version__} here, so the machines get the archive from an earlier --from.")
        return kept


def keep_if_fetched(archive: Path, arch: str) -> None:
    """Cache an archive from a directory of `kairos fetch`. Without internet, this computer may not build another."""
    directory = _kept_archives(arch)
    with suppress(OSError, KairosError):
        if ReleaseDirectory(archive.parent).is_fetched:
            with replacing(directory / archive.name) as draft:
                shutil.copyfile(archive, draft)
            for other in set(directory.iterdir()) - {directory / archive.name}:
                other.unlink()


def _kept_archives(arch: str) -> Path:
    return cache_directory() / "fetched-archives" / arch


def _runs_from_archive(arch: str) -> bool:
    return Path(sys.prefix, "BUILD").is_file() and ARCHITECTURES.get(platform.machine()) == arch


def _from_release(release: Release, arch: str, scratch: Path) -> Path:
    try:
        if release.is_remote:
            checksums = release.checksums()
            name = _choose(checksums, arch, "the release's SHA256SUMS")
            return release.download(name, checksums[name], scratch)
        path = _in_directory(ReleaseDirectory(Path(release.location)), arch)
        expected = release.checksums().get(path.name)
        if expected is None:
            raise DeployError(f"cannot verify {path}: SHA256SUMS does not list it. Download both again.")
        if sha256_of(path) != expected:
            raise DeployError(f"{path} is damaged: it does not match SHA256SUMS. Download both again.")
    except OSError as error:
        raise DeployError(f"cannot verify the release: {error}. Download its files again.") from None
    except KairosError as error:
        raise DeployError(str(error)) from None
    return path


def _in_directory(directory: ReleaseDirectory, arch: str) -> Path:
    if not directory.is_fetched:
        return directory.path / _choose(os.listdir(directory.path), arch, str(directory.path))
    if path := directory.kairos_archive(arch):
        return path
    raise DeployError(f"{directory.path} has no Kairos for {arch}. Run kairos fetch on it, with --arch {arch}.")


def _choose(names: Collection[str], arch: str, place: str) -> str:
    """Return the archive of this version, or else the only one for the architecture."""
    if archive_name(arch) in names:
        return archive_name(arch)
    found = [name for name in names if re.fullmatch(rf"kairos-[\w.+-]+-linux-{arch}\.tar\.gz", name)]
    if len(found) != 1:
        raise DeployError(f"{place} must contain one kairos-VERSION-linux-{arch}.tar.gz, and has {len(found)}.")
    return found[0]


def _repack(installation: Path, arch: str, scratch: Path) -> Path:
    tree: Tree = {}
    for file in installation.rglob("*"):
        name = file.relative_to(installation).as_posix()
        if file.is_symlink():
            tree[name] = PurePosixPath(file.readlink())
        elif file.is_file() and name != "PACKAGED":
            tree[name] = file.read_bytes()
    path = scratch / f"kairos-{arch}.tar.gz"
    path.write_bytes(pack(tree))
    return path


def describe_archive(path: Path) -> Archive:
    """Read the build of an archive. Raises DeployError."""
    try:
        build = next(content for entry, content in entries(path) if entry.name == "kairos/BUILD" and entry.isfile())
        return Archive(path, sha256_of(path), build[:200].decode().strip())
    except OSError, StopIteration, tarfile.TarError:
        raise DeployError(f"{path} is not a release archive of Kairos. Download or build it again.") from None
