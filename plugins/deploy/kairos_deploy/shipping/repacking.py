"""Reads which Python packages an archive has, and keeps copies of it with more of them in the cache."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from email import message_from_bytes
from pathlib import Path

from packaging.utils import canonicalize_name

from kairos_app.install.bundled_plugins import WITHOUT
from kairos_app.install.tarball import entries, write_copy
from kairos_deploy.archives import sha256_of
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.runtime import SITE
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import Package


@dataclass(slots=True)
class Contents:
    """The packages of an archive by name, and the `files` of its site-packages. Each package is given all of these."""

    packages: dict[str, Package] = field(default_factory=dict)
    files: dict[str, bytes] = field(default_factory=dict)
    dropped: list[str] = field(default_factory=list)  # by --without-plugin, when it was built


def read_contents(archive: Path) -> Contents:
    """Read an archive. Raises DeployError."""
    contents = Contents()
    try:
        for entry, content in entries(archive):
            path = entry.name.removeprefix(f"kairos/{SITE}/")
            if entry.name == f"kairos/{WITHOUT}":
                contents.dropped = content.decode(errors="replace").split()
            elif entry.isfile() and path != entry.name and "__pycache__" not in path:
                contents.files[path] = content
    except tarfile.TarError:
        raise DeployError(f"{archive} is not a release archive of Kairos. Download or build it again.") from None
    for path, content in contents.files.items():
        if re.fullmatch(r"[^/]+\.dist-info/METADATA", path):
            found = message_from_bytes(content)
            name = canonicalize_name(found.get("Name", ""))
            requires = found.get_all("Requires-Dist", ())
            contents.packages[name] = Package(name, found.get("Version", ""), requires, contents.files)
    return contents


def repack(archive: Path, files: Mapping[str, bytes], dropped: Set[str], arch: str) -> Path:
    """Return a copy of an archive with more files in site-packages, and SHA256SUMS beside it. Raises OSError."""
    tree = {f"{SITE}/{path}": files[path] for path in sorted(files)}

    def write(into: Path) -> None:
        write_copy(archive, into / archive.name, tree, added=set(), dropped=dropped)
        (into / "SHA256SUMS").write_bytes(f"{sha256_of(into / archive.name)}  {archive.name}\n".encode())

    key = digest(archive.name, sha256_of(archive), " ".join(sorted(dropped)), *tree, *tree.values())
    return cached(f"with-plugins-{arch}", key, write) / archive.name
