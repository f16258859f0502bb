"""Frees the name of a rebuilt master, if a lost machine of the restored cluster had that name.

k3s keeps a hash of each node's password in a Secret, and refuses that name with another password. A node without a
Secret gets one at its start. Source: docs.k3s.io, architecture ("Node-password secrets").
"""

from __future__ import annotations

import logging
import mmap
from pathlib import Path

from kairos_core import EngineError
from kairos_core.model import READY_TIMEOUT
from kairos_core.system.files import is_present
from kairos_engine_k3s.isolated import IsolatedServer
from kairos_engine_k3s.server_directory import ETCD, SQLITE
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.host.files import read_or_empty

TIMEOUT = READY_TIMEOUT
"""Seconds for k3s to start. After that, the restore goes on: a master also runs with a wrong password."""

_log = logging.getLogger(__name__)


async def delete_lost_password(k3s: IsolatedServer, server: Path, node_name: str) -> None:
    """Delete another machine's password for this name from a restored server directory. A failure is only logged.

    Call it before the service starts. A later deletion would leave the name free for any worker to take.
    """
    secret = f"{node_name}.node-password.k3s"
    delete = ("delete", "secret", secret, "--namespace=kube-system", "--ignore-not-found")
    try:
        if await finish_in_thread(_may_have_lost_password, server, secret):
            await k3s.run_kubectl(*delete, timeout=TIMEOUT)
    except (EngineError, OSError) as error:
        _log.warning("cannot delete the Secret kube-system/%s, which a lost machine has left: %s", secret, error)


def _may_have_lost_password(server: Path, secret: str) -> bool:
    """Spare most restores an extra start of k3s. Both datastores keep their keys as plain text."""
    if read_or_empty(server.parent / "agent/server-ca.crt") == read_or_empty(server / "tls/server-ca.crt"):
        return False  # this machine is a node of that cluster, so the password is its own
    database = server / ETCD if is_present(server / ETCD) else server / SQLITE
    if not is_present(database):
        return True  # only k3s can look into an external database
    with database.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return data.find(f"/secrets/kube-system/{secret}".encode()) >= 0
