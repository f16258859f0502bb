"""Tells apart the copies of two clusters that have both the same network token and the same UID.

That happens in a rebuild with the old cluster's file. The restore then signs a new name for the owner of the copy.
"""

from __future__ import annotations

from kairos_core.interfaces.job import JobHost
from kairos_sdk.errors import OperationError

OWNER_PREFIX = "offsite/owner/"
"""The signed value's key is this prefix and the `ClusterInfo.id`, because the old cluster may receive the value too."""


def copy_owner(host: JobHost, network: str) -> str:
    """Return the name under which a machine's cluster writes copies, by default `network`. Raises OperationError."""
    owners = host.signed_values(OWNER_PREFIX)
    if not owners:
        return network
    if host.cluster is None:
        raise OperationError("this machine does not know its cluster yet")
    return str(owners.get(host.cluster.id, network))
