"""Checks that the API server has the data that a restore, a move of the master or a conversion has written.

The cluster's UID cannot tell that, because the data that was replaced usually has the same one. But each copy for a
restore gets a revision of its own, far from all earlier ones (see `restored_revision`), and the API server shows it as
the resource version of any list. Unlike an object, it outlasts all that controllers and compactions do.
"""

from __future__ import annotations

import asyncio
import json

from kairos_core.errors import EngineError
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import RESTORED_DATA, Disk

__all__ = ["RestoreCheck"]

MAX_WRITES = 100_000_000
"""The most writes between a restore and its check, which may wait for a stopped agent. A revision beyond that is from
an earlier restore, at which the clock was ahead."""

_OTHER_DATA = (
    "its API server does not have the data that Kairos has written: {}. The backups are kept, and so is the previous "
    "data, in directories named *.until-TIME. Check what is mounted on the data directory of Kubernetes, or changes "
    "it at a start. Then restore a backup from: kairos backup list"
)
_OTHER_DATABASE = (
    "the external database does not have the objects of this backup's cluster: it was empty, or has another one. On "
    "the master, run `kairos engine stop`. Restore your dump of the database, and then restore the same backup again, "
    "with --force"
)


class RestoreCheck:
    """Remembers, also across a reboot, which data this master must have, until its API server has shown that."""

    def __init__(self, disk: Disk, home: Home) -> None:
        self._disk = disk
        self._record = f"{home.state}/{RESTORED_DATA}"

    def expect(self, cluster_uid: str, revision: int) -> None:
        """Record the data. `revision` is `SnapshotFiles.exported_revision`. Blocks. Raises EngineError."""
        self._disk.write(File(self._record, json.dumps({"uid": cluster_uid, "revision": revision})))

    async def mismatch(self, kubeconfig: str) -> str:
        """Do what `Datastore.check_restored` describes. `kubeconfig` is the path of an administrator's."""
        if (text := await asyncio.to_thread(self._disk.read, self._record)) is None:
            return ""
        credentials = await asyncio.to_thread(self._disk.read, kubeconfig)
        client = KubernetesClient(credentials or "", "kairos")
        namespace = await client.get("Namespace", "", "kube-system")
        if namespace is None:
            raise EngineError("the API server has no namespace kube-system yet")
        with datastore_errors("check the restored data"):
            expected = json.loads(text)
            first = expected["revision"]  # an external database keeps its own, and has 0 here
            if namespace["metadata"]["uid"] != expected["uid"]:
                return _OTHER_DATA.format("it is a new cluster, or another one") if first else _OTHER_DATABASE
            if first:
                revision = int(await client.resource_version())
                if not first <= revision <= first + MAX_WRITES:
                    return _OTHER_DATA.format(f"it has the revision {revision}, and that data began at {first}")
        await asyncio.to_thread(self._disk.remove, self._record)
        return ""
