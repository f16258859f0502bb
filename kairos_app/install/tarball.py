"""Reads and writes the archives of Kairos. What is written depends only on the names and contents of the files."""

from __future__ import annotations

import gzip
import hashlib
import io
import tarfile
import zlib
from collections.abc import Iterator, Mapping, Set
from pathlib import Path, PurePosixPath

from kairos_app.install.bundled_plugins import WITH, WITHOUT
from kairos_core.errors import PluginError
from kairos_sdk.host.tar_reader import TarLimits, open_tar

Tree = dict[str, bytes | PurePosixPath]
"""The content of each file, or the target of each symbolic link, by its path."""

MTIME = 1_700_000_000
"""The time of every file. GNU tar warns about 0."""

ELF = b"\x7fELF"

LIMITS = TarLimits(size=2 << 30, entries=100_000)
"""Over ten times the bytes and the entries of a release."""

_NEEDED = frozenset({"kairos-fleet", "kairos-transport-tls"})
"""The plugins that run the rollout and the self-test."""


def entries(archive: Path) -> Iterator[tuple[tarfile.TarInfo, bytes]]:
    """Yield each entry of an archive with its content, which only a file has. Raises TarError."""
    try:
        with gzip.open(archive) as file, open_tar(file, LIMITS) as tar:
            for entry in tar:
                stream = tar.extractfile(entry) if entry.isfile() else None
                yield entry, stream.read() if stream else b""
    except (OSError, EOFError, zlib.error) as error:
        raise tarfile.ReadError(str(error)) from error


def pack(tree: Mapping[str, bytes | PurePosixPath], *, is_continued: bool = False) -> bytes:
    """Return a tar file with the tree in the directory `kairos`. Scripts and ELF files are executable.

    With `is_continued`, the end marker is omitted, so that another packed tree can be appended: a gzip file may
    consist of several members (RFC 1952, section 2.2).
    """
    files = {PurePosixPath("kairos", name): content for name, content in tree.items()}
    directories = {parent for path in files for parent in path.parents[:-1]}
    packed = io.BytesIO()
    with gzip.GzipFile("", "wb", 6, packed, mtime=0) as stream:
        tar = tarfile.TarFile(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8")
        for path in sorted({*files, *directories}):
            member = tarfile.TarInfo(str(path))
            content = files.get(path)
            member.uname = "root"
            member.gname = "root"
            member.mtime = MTIME
            member.mode = 0o755
            if isinstance(content, bytes):
                member.size = len(content)
                member.mode = 0o755 if content.startswith((b"#!", ELF)) else 0o644
                tar.addfile(member, io.BytesIO(content))
            else:
                member.type = tarfile.SYMTYPE if content else tarfile.DIRTYPE
                member.linkname = str(content or "")
                tar.addfile(member)
        if not is_continued:
            tar.close()
    return packed.getvalue()


def write_copy(source: Path, target: Path, files: Mapping[str, bytes], *, added: Set[str], dropped: Set[str]) -> str:
    """Copy an archive with more files, and with plugins to add and to drop. Raises PluginError, OSError, TarError.

    Return the copy's build. It is another one of the same version, so machines upgrade to it and can go back.
    """
    if needed := _NEEDED & dropped:
        raise PluginError(f"upgrades need the plugin {min(needed)}. Remove it from --without-plugin")
    old = dict.fromkeys(("kairos/BUILD", f"kairos/{WITH}", f"kairos/{WITHOUT}"), "")
    with target.open("wb") as file:
        with gzip.GzipFile("", "wb", 4, file, mtime=0) as stream:
            copy = tarfile.TarFile(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8")
            for entry, content in entries(source):
                if entry.name in old:
                    old[entry.name] = content.decode(errors="replace").strip()
                elif entry.name.removeprefix("kairos/") not in files:
                    copy.addfile(entry, io.BytesIO(content))
        tree = dict(files)
        for name, plugins in ((WITH, added), (WITHOUT, {*old[f"kairos/{WITHOUT}"].split(), *dropped} - added)):
            if plugins:
                tree[name] = "".join(f"{each}\n" for each in sorted(plugins)).encode()
        build = old["kairos/BUILD"]
        digests = {name: hashlib.sha256(tree[name]).hexdigest() for name in sorted(tree)}
        digest = hashlib.sha256(f"{build} {digests}".encode()).hexdigest()
        build = f"{build.rpartition('-')[0] or build}-{digest[:12]}"
        file.write(pack(tree | {"BUILD": f"{build}\n".encode()}))
    return build
