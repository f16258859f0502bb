"""Gives each directory of a copy outside the cluster to one cluster in one network.

A rebuilt cluster has the UID of the old one, which may still run, but it has another network token. If it has the
same token, `kairos_sdk.offsite_owner` gives it another NETWORK.

    cluster-UID/                    belongs to the first network that has written to it
    cluster-UID_NETWORK/            the directory of each further network
    cluster-NAME/networks/NETWORK   an empty file that marks the owner

A mark is not authenticated: whoever can forge one can also delete the copy.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress

from kairos_core.interfaces.job import JobHost
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite.cluster_backups import read_cluster_backups
from kairos_sdk.offsite.index import IndexKey, cluster_directory, list_clusters
from kairos_sdk.offsite.store import Store


def network_of(host: JobHost) -> str:
    """Return the name of a machine's network, which is also the `scope` of its backups. No rotation changes it."""
    return hashlib.sha256(host.network_secret("fleet scope") + host.me.cluster.encode()).hexdigest()[:16]


async def claim_copy(store: Store, cluster_uid: str, network: str, key: IndexKey) -> str:
    """Return the name of the copy that this cluster may change, and start one if needed. Raises OperationError.

    Call this before each run, and give the name to the functions of `kairos_sdk.offsite.index` in place of the UID.
    """
    if await _owners(store, cluster_uid) == {network}:
        return cluster_uid
    further = f"{cluster_uid}_{network}"
    if await _owners(store, further):
        return further
    if await _claim_first(store, cluster_uid, network, key):
        return cluster_uid
    await _mark(store, further, network)
    return further


async def require_copy(store: Store) -> None:
    """Raise OperationError if a directory has no copy. A writer calls this once it has written there.

    The directory is then probably an empty mount point, where a new copy would fill the machine's own disk.
    """
    if not store.destination.is_bucket and not await list_clusters(store):
        raise OperationError(
            f"{store.destination} no longer has the copy. Mount its disk. "
            "To start a new copy there, run `kairos backup mirror`"
        )


async def _claim_first(store: Store, cluster_uid: str, network: str, key: IndexKey) -> bool:
    """Mark the directory without a suffix, if it is empty or has this network's backups. Return True if it is ours."""
    # The files are listed before the marks, because another plugin may be starting the copy right now.
    is_empty = not await store.files(cluster_directory(cluster_uid))
    if owners := await _owners(store, cluster_uid):
        return owners == {network}
    if is_empty:
        await _mark(store, cluster_uid, network)
    elif await _unmarked_owner(store, cluster_uid, key) == network:
        with suppress(OperationError):  # deletions must work in a full bucket
            await _mark(store, cluster_uid, network)
    else:
        return False
    # Of two networks that mark it at once, at least one sees the other's mark.
    return await _owners(store, cluster_uid) <= {network}


async def _unmarked_owner(store: Store, cluster_uid: str, key: IndexKey) -> str | None:
    """Return the network of the newest backup, which owns a directory that has no mark."""
    return next((each.network for each in await read_cluster_backups(store, cluster_uid, key)), None)


async def _owners(store: Store, name: str) -> set[str]:
    directory = f"{cluster_directory(name)}/networks/"
    marks = (each.removeprefix(directory) for each in await store.files(directory))
    return set(filter(str.isalnum, marks))  # a NAS or a file manager adds its own files, such as .DS_Store


async def _mark(store: Store, name: str, network: str) -> None:
    await store.write(f"{cluster_directory(name)}/networks/{network}", b"")
