"""Finds or makes the self-contained archive of Kairos for a machine's CPU."""

from __future__ import annotations

import asyncio
import hashlib
import platform
import sys
import tarfile
import zlib
from dataclasses import dataclass
from pathlib import Path

from kairos_core import __version__
from kairos_deploy.facts import ARCHITECTURES
from kairos_deploy.processes import DeployError, run
from kairos_sdk.host.checksums import parse_checksums

_CLONE = Path(__file__).parents[3]


@dataclass(frozen=True, slots=True)
class Archive:
    """A Kairos release archive on this machine. `build` identifies its contents."""

    path: Path
    sha256: str
    build: str


def sha256_of(file: Path) -> str:
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


async def find_archive(arch: str, release: Path | None, scratch: Path) -> Archive:
    """Find the Kairos archive in a release directory, the Git clone or this installation. Raises DeployError."""
    if release is not None:
        path = await asyncio.to_thread(_from_release, release, arch)
    elif (_CLONE / "scripts/release").is_dir() and (_CLONE / "run").is_file():
        built = await run([str(_CLONE / "run"), "dist", "--archive", arch])
        if built.code:
            raise DeployError(
                f"cannot build Kairos for {arch}: {built.reason} Alternatively, give a directory of release files "
                "with --release."
            )
        path = Path(built.stdout.strip())
    else:
        path = await asyncio.to_thread(_repack, Path(sys.prefix), arch, scratch)
    return await asyncio.to_thread(_describe, path)


def _from_release(directory: Path, arch: str) -> Path:
    found = sorted(directory.glob(f"kairos-*-linux-{arch}.tar.gz"))
    found = [path for path in found if path.name == f"kairos-{__version__}-linux-{arch}.tar.gz"] or found
    if len(found) != 1:
        raise DeployError(f"{directory} must contain one kairos-VERSION-linux-{arch}.tar.gz, and has {len(found)}.")
    try:
        expected = parse_checksums((directory / "SHA256SUMS").read_bytes()).get(found[0].name)
        if expected is None:
            raise DeployError(f"cannot verify {found[0]}: SHA256SUMS does not list it. Download both again.")
        if sha256_of(found[0]) == expected:
            return found[0]
    except OSError as error:
        raise DeployError(f"cannot verify {found[0]}: {error}. Download it and SHA256SUMS again.") from None
    raise DeployError(f"{found[0]} is damaged: it does not match SHA256SUMS. Download both again.")


def _repack(tree: Path, arch: str, scratch: Path) -> Path:
    if not (tree / "BUILD").is_file() or ARCHITECTURES.get(platform.machine()) != arch:
        raise DeployError(
            f"this installation contains no Kairos for {arch} machines. Download "
            f"kairos-{__version__}-linux-{arch}.tar.gz and SHA256SUMS, and give their directory with --release."
        )
    path = scratch / f"kairos-{arch}.tar.gz"
    with tarfile.open(path, "w:gz", compresslevel=3) as archive:
        archive.add(tree.resolve(), "kairos", filter=lambda entry: None if entry.name == "kairos/PACKAGED" else entry)
    return path


def _describe(path: Path) -> Archive:
    try:
        with tarfile.open(path) as archive:
            entry = next(entry for entry in archive if entry.name == "kairos/BUILD")
            stream = archive.extractfile(entry)
            assert stream is not None
            return Archive(path, sha256_of(path), stream.read(200).decode().strip())
    except (OSError, EOFError, StopIteration, tarfile.TarError, zlib.error):
        raise DeployError(f"{path} is not a release archive of Kairos. Download or build it again.") from None
