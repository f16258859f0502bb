"""Downloads the pinned packages of conda-forge, and reads files from them."""

from __future__ import annotations

import os
import platform
import posixpath
import re
import shutil
import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_app.install.tarball import ELF
from kairos_deploy.archives import sha256_of
from kairos_deploy.builder.cache import cached, digest, shelf
from kairos_deploy.builder.wheels import constraints, download_wheels
from kairos_deploy.facts import ARCHITECTURES
from kairos_sdk.host.download import Downloader

if TYPE_CHECKING:
    from rattler.package_streaming import PackageArchive

_ADVICE = "To use a mirror of conda-forge, set KAIROS_CONDA_FORGE_URL."


@dataclass(frozen=True, slots=True)
class Package:
    """A package of conda-forge. `path` is its place in the channel."""

    sha256: str
    path: str

    @property
    def name(self) -> str:
        """The name without the platform, such as `sysroot`."""
        return re.split(r"[-_]", posixpath.basename(self.path))[0]

    def download(self) -> Path:
        """Return the verified file in the cache. Raises EngineError."""
        from rattler import Channel  # noqa: PLC0415 - see provide_rattler

        file = shelf("conda-forge") / self.path
        if not file.exists() or sha256_of(file) != self.sha256:  # an interrupted download is resumed
            channel = os.environ.get("KAIROS_CONDA_FORGE_URL") or Channel("conda-forge").base_url
            Downloader("conda-forge").file(f"{channel.rstrip('/')}/{self.path}", file, self.sha256, _ADVICE)
        return file


def provide_rattler() -> None:
    """Make py-rattler importable. It is too large for the archive, so an installed archive downloads it."""

    def unpack(into: Path) -> None:
        for wheel in download_wheels(["py-rattler"], ARCHITECTURES[platform.machine()], into):
            shutil.unpack_archive(wheel, into, "zip")

    if find_spec("rattler") is None:
        sys.path.append(str(cached("rattler", digest(constraints()), unpack)))


def pinned_packages(arch: str) -> list[Package]:
    """Return the packages of the runtime for an architecture."""
    lines = (Path(__file__).with_name("files") / "conda-packages.txt").read_text(encoding="ascii").splitlines()
    return [Package(*line.split()[1:]) for line in lines if line.startswith(f"{arch} ")]


async def read_package(file: Path, is_wanted: Callable[[str], object], prefix: str) -> tuple[dict[str, bytes], str]:
    """Return the wanted files of a package, as if it were installed in `prefix`, and its license texts."""
    from rattler.package_streaming import PackageArchive  # noqa: PLC0415 - see provide_rattler

    package = await PackageArchive.from_path(file)
    return await _files(package, is_wanted, prefix), await _licenses(package)


async def _files(package: PackageArchive, is_wanted: Callable[[str], object], prefix: str) -> dict[str, bytes]:
    """Return the wanted files. Each link is replaced by its target, which has a longer version in its name."""
    links: dict[str, str] = {}
    async for entry in package.stream("pkg"):
        if entry.link_target:
            base = posixpath.dirname(entry.name) if entry.is_symlink else ""
            links[entry.name] = posixpath.normpath(posixpath.join(base, entry.link_target))
    paths = {Path(each.relative_path).as_posix(): each for each in (await package.paths_json()).paths}
    sources = {name: name for name in paths if is_wanted(name)}
    while linked := {name: links[source] for name, source in sources.items() if source in links}:
        sources |= linked
    contents = await package.read_files(set(sources.values()))
    files = {}
    for name, source in sources.items():
        content = contents[source]
        assert content is not None
        if built_in := paths[source].prefix_placeholder:
            content = relocated(content, built_in.placeholder.encode(), prefix.encode())
        files[name] = stripped(content) if content.startswith(ELF) else content
    return files


async def _licenses(package: PackageArchive) -> str:
    names = sorted(name for name in await package.list_files("info") if name.startswith("info/licenses/"))
    texts = await package.read_files(names)
    declared = (await package.index_json()).license or ""
    return "\n\n".join([declared, *((texts[name] or b"").decode(errors="replace") for name in names)])


def relocated(content: bytes, old: bytes, new: bytes) -> bytes:
    """Replace the directory in which a file was built by a shorter one. A program's strings keep their offsets."""
    if not content.startswith(ELF):
        return content.replace(old, new)
    strings = re.escape(old) + b"[^\0]*"
    return re.sub(strings, lambda found: found[0].replace(old, new).ljust(len(found[0]), b"\0"), content)


def stripped(program: bytes) -> bytes:
    """Return only the segments of a 64-bit little-endian ELF file, without debugging information. See elf(5)."""
    table, size, count = struct.unpack_from("<32xQ14xHH", program)
    segments = [struct.unpack_from("<8xQ16xQ", program, table + index * size) for index in range(count)]
    result = bytearray(max(start + length for start, length in segments))
    for start, length in segments:
        result[start : start + length] = program[start : start + length]
    result[40:48] = bytes(8)  # the offset of the section headers
    result[60:64] = bytes(4)  # their number
    return bytes(result)
