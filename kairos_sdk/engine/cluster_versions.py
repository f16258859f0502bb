"""Remembers, on the administrator's machine, the version of Kubernetes to which a cluster has changed.

An upgrade leaves the version in the cluster's file as it is, and `kairos fetch` runs where the cluster is out of reach.
A cluster is named by its token's public fingerprint and its network id. Nothing here raises an error.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from pathlib import Path

from kairos_core.host.files import write_whole
from kairos_sdk.system.directories import cache_directory


def remember_version(network: str, network_id: str, version: str) -> None:
    """Save a cluster's version. With "", the version in its file counts again."""
    with suppress(OSError):
        file = _file_of(network, network_id)
        if version:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_whole(file, version.encode())
        else:
            file.unlink()


def remembered_version(network: str, network_id: str) -> str:
    """Return the saved version, or ""."""
    with suppress(OSError, ValueError):
        return _file_of(network, network_id).read_text("ascii")
    return ""


def _file_of(network: str, network_id: str) -> Path:
    return cache_directory() / "cluster-versions" / hashlib.sha256(f"{network} {network_id}".encode()).hexdigest()[:16]
