"""Reads which Python packages an archive has, and writes a copy of it with more of them."""

from __future__ import annotations

import gzip
import re
import tarfile
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from email import message_from_bytes
from pathlib import Path
from typing import IO

from packaging.utils import canonicalize_name

from kairos_app.install.bundled_plugins import WITHOUT
from kairos_deploy.archives import LIMITS, sha256_of
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.builder.tarball import pack
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package
from kairos_sdk.host.tar_reader import open_tar

_BUILD = "kairos/BUILD"
_SITE = f"kairos/{SITE}/"


@dataclass(slots=True)
class Contents:
    """The build of an archive, its packages by name, and the paths of their files in site-packages."""

    build: str = ""
    packages: dict[str, Package] = field(default_factory=dict)
    paths: set[str] = field(default_factory=set)
    dropped: list[str] = field(default_factory=list)  # by --without-plugin, when it was built


def read_contents(archive: Path) -> Contents:
    """Read an archive. Raises DeployError."""
    contents = Contents()
    for entry, stream in _entries(archive):
        if stream and entry.name == _BUILD:
            contents.build = stream.read(200).decode(errors="replace").strip()
        elif stream and entry.name == f"kairos/{WITHOUT}":
            contents.dropped = stream.read().decode(errors="replace").split()
        elif stream and entry.name.startswith(_SITE):
            path = entry.name.removeprefix(_SITE)
            contents.paths.add(path)
            if re.fullmatch(r"[^/]+\.dist-info/METADATA", path):
                found = message_from_bytes(stream.read())
                name = canonicalize_name(found.get("Name", ""))
                contents.packages[name] = Package(name, found.get("Version", ""), found.get_all("Requires-Dist", ()))
    return contents


def repack(archive: Path, build: str, files: Mapping[str, bytes], arch: str) -> Path:
    """Return a cached copy of an archive with added or replaced files, and SHA256SUMS beside it.

    The copy is another build of the same version, so machines upgrade to it and can go back. Raises OSError.
    """
    tree = dict(sorted(files.items()))
    version = build.rpartition("-")[0] or build
    new_build = f"{version}-{digest(build, *tree, *tree.values())}"
    tree["BUILD"] = f"{new_build}\n".encode()

    def write(into: Path) -> None:
        target = into / archive.name
        with target.open("wb") as file:
            file.write(pack(tree, is_continued=True))
            with (
                gzip.GzipFile("", "wb", 4, file, mtime=0) as compressed,
                tarfile.TarFile(fileobj=compressed, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8") as copy,
            ):
                for entry, stream in _entries(archive):
                    if entry.name.removeprefix("kairos/") not in tree:
                        copy.addfile(entry, stream)
        (into / "SHA256SUMS").write_bytes(f"{sha256_of(target)}  {target.name}\n".encode())

    return cached(f"with-plugins-{arch}", digest(new_build, archive.name, sha256_of(archive)), write) / archive.name


def _entries(archive: Path) -> Iterator[tuple[tarfile.TarInfo, IO[bytes] | None]]:
    try:
        with gzip.open(archive) as file, open_tar(file, LIMITS) as tar:
            for entry in tar:
                yield entry, tar.extractfile(entry) if entry.isfile() else None
    except (OSError, EOFError, tarfile.TarError, zlib.error):
        raise DeployError(f"{archive} is not a release archive of Kairos. Download or build it again.") from None
