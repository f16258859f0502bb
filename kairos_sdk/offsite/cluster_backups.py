"""Reads which backups of the cluster's objects a copy has, so that other plugins can keep their data of those times."""

from __future__ import annotations

from typing import NamedTuple

from kairos_sdk.offsite.index import IndexKey, read_index
from kairos_sdk.offsite.retention import CopyRetention
from kairos_sdk.offsite.store import Store


class ClusterBackup(NamedTuple):
    """The Unix time of a backup, and the network that has taken it."""

    time: int
    network: str


async def read_cluster_backups(store: Store, name: str, key: IndexKey) -> list[ClusterBackup]:
    """Return the backups in the copy with this name, newest first. Raises OperationError."""
    index = (await read_index(store, name, "datastore", key)).index
    found = []
    for each in index.content.get("backups", ()) if index else ():
        match each:
            case {"time": int(time), "scope": str(network)}:
                found.append(ClusterBackup(time, network))
    return found


async def read_retention(store: Store, name: str, key: IndexKey, own: CopyRetention) -> CopyRetention:
    """Return a writer's settings, or those for the cluster's backups where they keep more. Raises OperationError."""
    index = (await read_index(store, name, "datastore", key)).index
    return own.at_least(index.content.get("retention") if index else None)
