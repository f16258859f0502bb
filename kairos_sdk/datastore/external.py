"""The snapshot of a cluster whose objects are in an external database. Its data file has only the cluster's UID."""

from __future__ import annotations

import re
from pathlib import Path

from kairos_core.errors import EngineError
from kairos_core.kubernetes.objects import ClusterObjects
from kairos_core.system.files import is_present, sync_to_disk
from kairos_sdk.datastore.operations import finish_in_thread

UID_FILE = "kairos-cluster-uid"
"""The file beside a master's keys that has the cluster's UID, for the time when its API server is stopped."""

_UID = re.compile(r"[!-~]{1,253}")


def cluster_uid(file: Path) -> str:
    """Return the UID in a file. Raises OSError, ValueError."""
    with file.open(encoding="ascii") as stream:
        uid = stream.read(256)
    if not _UID.fullmatch(uid):
        raise ValueError(f"{file.name} does not contain the UID of a cluster")
    return uid


async def served_uid(kubeconfig: Path, keys: Path) -> str:
    """Ask a master's API server for the cluster's UID, and save it in `keys`. Raises EngineError, OSError."""
    cluster = ClusterObjects(await finish_in_thread(kubeconfig.read_text), "kairos")
    namespace = await cluster.get("Namespace", "", "kube-system")
    if namespace is None:
        raise EngineError("the API server has no namespace kube-system yet")
    uid = str(namespace["metadata"]["uid"])
    await finish_in_thread(_save, keys / UID_FILE, uid)
    return uid


def saved_uid(keys: Path) -> str:
    """Return the UID that `served_uid` has saved. Raises OSError, ValueError."""
    try:
        return cluster_uid(keys / UID_FILE)
    except FileNotFoundError:
        raise ValueError("this master has never taken a backup while its API server was running") from None


def _save(file: Path, uid: str) -> None:
    if not is_present(file) or file.read_bytes() != uid.encode():
        file.write_text(uid)
        sync_to_disk(file, file.parent)
