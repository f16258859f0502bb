"""Searches the disks of lab machines for the keys of the cluster's certificate authorities."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator, Set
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
    paths = (path for path in _paths(master) if path.endswith("ca.key") and ".until-" not in path)
    return {content for _, content in _read(paths)}


def files_with(keys: Set[bytes], machine: Machine) -> list[str]:
    """Return the files of a machine that contain one of these keys."""
    root = machine.path("/")
    found = (path for path, content in _read(_paths(machine)) if any(key and key in content for key in keys))
    return sorted(f"/{Path(path).relative_to(root)}" for path in found)


def _paths(machine: Machine) -> Iterator[str]:
    for top in _DIRECTORIES:
        for directory, below, names in os.walk(machine.path(top)):
            below[:] = set(below) - _SKIPPED
            yield from (f"{directory}/{name}" for name in names)


def _read(paths: Iterable[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the small regular files with their content."""
    for path in paths:
        with suppress(OSError):  # it was deleted meanwhile
            details = os.lstat(path)
            if stat.S_ISREG(details.st_mode) and details.st_size <= _LARGEST:
                yield path, Path(path).read_bytes()
