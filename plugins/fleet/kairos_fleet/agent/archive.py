"""Verifies and describes an archive of Kairos on the operator's machine."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kairos_app.install.bundled_plugins import distribution_name, third_party_versions
from kairos_app.install.tarball import entries
from kairos_core.registry.loader import GROUP
from kairos_fleet.files import file_digest
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.checksums import parse_checksums

KIND = "agent"

_MACHINES = {62: "x86_64", 183: "aarch64"}
"""The names that uname(2) gives to the values of `e_machine` in an ELF header. Source: elf(5)."""

_BUILD = re.compile(r"\d[\w.+-]{0,79}", re.ASCII)
_ENTRY_POINTS = re.compile(
    r"kairos/lib/python3/[^/]+/(?!kairos_core-)([\w.+!-]+\.dist-info)/entry_points\.txt", re.ASCII
)
_BLOCK = 4096


@dataclass(frozen=True, slots=True, kw_only=True)
class Archive:
    """Describes a Kairos release archive. `build` is its version and hash, and `unpacked` its unpacked size."""

    blob: Blob
    arch: str
    build: str
    unpacked: int
    plugins: frozenset[str] = frozenset()  # the distributions; an order does not have them
    plugin_versions: Mapping[str, str] = field(default_factory=dict, hash=False)  # only those of third parties

    def to_json(self) -> dict[str, Any]:
        """Return the archive's hash, sizes and build name as JSON. The CPU architecture is not included."""
        return {"sha256": self.blob.digest, "size": self.blob.size, "build": self.build, "unpacked": self.unpacked}


def archive_for(target: Mapping[str, Any], arch: str) -> Archive | None:
    """Return the Kairos release archive that an upgrade order specifies for a CPU architecture."""
    found = target.get("archives", {}).get(arch)
    if found is None:
        return None
    return Archive(
        blob=Blob(found["sha256"], found["size"]), arch=arch, build=found["build"], unpacked=found["unpacked"]
    )


def read_archive(path: Path, checksums: Collection[str]) -> Archive:
    """Verify a release archive against the given checksums, or else the SHA256SUMS beside it. Raises OperationError."""
    with disk_errors(f"read {path}"):
        digest = file_digest(path)
        size = path.stat().st_size
        expected = [each.lower() for each in checksums] or _listed_checksums(path)
    if not expected:
        raise OperationError(f"cannot verify {path}: no SHA256SUMS beside it lists it. Copy that file, or use --sha256")
    if digest not in expected:
        raise OperationError(
            f"{path} is damaged: its SHA-256 is {digest}, expected {' or '.join(expected)}. Get it again"
        )
    heads = dict.fromkeys(("kairos/BUILD", "kairos/libexec/python"), b"")
    unpacked = 0
    plugins = set()
    try:
        for entry, content in entries(path):
            unpacked += -(-max(entry.size, 1) // _BLOCK) * _BLOCK
            name = entry.name.rstrip("0123456789.")  # the version of Python
            if name in heads and entry.isfile():
                heads[name] = content[:100]
            elif (found := _ENTRY_POINTS.fullmatch(entry.name)) and f"[{GROUP}]".encode() in content:
                plugins.add(found[1])
    except tarfile.TarError:
        heads = dict.fromkeys(heads, b"")
    build = heads["kairos/BUILD"].decode(errors="replace").strip()
    arch = _MACHINES.get(int.from_bytes(heads["kairos/libexec/python"][18:20], "little"))
    if arch is None or not _BUILD.fullmatch(build):
        raise OperationError(f"{path} is not an archive of Kairos. Expected a file kairos-VERSION-linux-ARCH.tar.gz")
    return Archive(
        blob=Blob(digest, size),
        arch=arch,
        build=build,
        unpacked=unpacked,
        plugins=frozenset(map(distribution_name, plugins)),
        plugin_versions=third_party_versions(plugins),
    )


def _listed_checksums(path: Path) -> list[str]:
    with suppress(FileNotFoundError):
        digest = parse_checksums(path.with_name("SHA256SUMS").read_bytes()).get(path.name)
        return [digest] if digest else []
    return []
