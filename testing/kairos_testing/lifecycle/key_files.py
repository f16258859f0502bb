"""Searches the disks of lab machines for the keys of the cluster's certificate authorities."""

from __future__ import annotations

import os
from collections.abc import Iterator, Set
from contextlib import suppress
from pathlib import Path

from kairos_testing.lab import Machine

_DIRECTORIES = (
    "/etc/kubernetes",
    "/etc/rancher",
    "/var/lib/rancher",
    "/var/lib/k0s",
    "/var/lib/etcd",
    "/var/lib/kairos",
)
_SKIPPED = frozenset(("containerd", "blobs"))
_LARGEST = 16384


def authority_keys(master: Machine) -> set[bytes]:
    """Return the content of the keys of the authorities that a master uses."""
    return {content for path, content in _files(master) if path.name.endswith("ca.key") and ".until-" not in str(path)}


def files_with(keys: Set[bytes], machine: Machine) -> list[str]:
    """Return the files of a machine that contain one of these keys."""
    root = machine.path("/")
    found = (path for path, content in _files(machine) if any(key and key in content for key in keys))
    return sorted(f"/{path.relative_to(root)}" for path in found)


def _files(machine: Machine) -> Iterator[tuple[Path, bytes]]:
    for top in _DIRECTORIES:
        for directory, below, names in os.walk(machine.path(top)):
            below[:] = set(below) - _SKIPPED
            for path in (Path(directory, name) for name in names):
                with suppress(OSError):  # it was deleted meanwhile
                    if path.is_file() and not path.is_symlink() and path.stat().st_size <= _LARGEST:
                        yield path, path.read_bytes()
