"""Reads a node's Lease, and sets and removes the taint of a lost node.

The taint's value is the Lease's last renewal. So any master can tell that a taint is stale, also after a restore.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from kairos_sdk.kubernetes.client import KubernetesClient, Object

LOST = "kairos.io/lost"
"""The key of the taint. Without it, the scheduler would use the node until Kubernetes notices the loss."""

MAX_SINGLE_READS = 8
"""Leases that are read one by one. For more, one list of all is cheaper."""

_LEASE = "coordination.k8s.io/v1/Lease"
_NAMESPACE = "kube-node-lease"


async def read_renewals(api: KubernetesClient, nodes: Collection[str]) -> dict[str, str]:
    """Return the last renewal of each node's Lease, as a taint's value, or "" if it has none. Raises EngineError.

    Unlike a watch, a read proves that the API server has a quorum, and that its answer is current.
    """
    if len(nodes) > MAX_SINGLE_READS:
        leases = {each["metadata"]["name"]: each for each in await api.list(_LEASE, namespace=_NAMESPACE)}
    else:
        leases = {name: await api.get(_LEASE, _NAMESPACE, name) or {} for name in sorted(nodes)}
    return {name: _renewal_of(leases.get(name, {})) for name in nodes}


def _renewal_of(lease: Object) -> str:
    return re.sub("[^0-9TZ]", "", lease.get("spec", {}).get("renewTime") or "")


def readiness_of(node: Object) -> str:
    """Return the status of a Node's condition Ready: "True", "False" or "Unknown"."""
    conditions = node.get("status", {}).get("conditions") or ()
    return next((each["status"] for each in conditions if each["type"] == "Ready"), "Unknown")


def taint_of(node: Object) -> str | None:
    """Return the value of a Node's taint, or None if it has none."""
    taints = node.get("spec", {}).get("taints") or ()
    return next((each.get("value", "") for each in taints if each["key"] == LOST), None)


async def change_taint(api: KubernetesClient, name: str, old: str | None, new: str | None) -> bool:
    """Change the taint's value from `old` to `new`; None stands for no taint. Raises EngineError.

    Return False if there was nothing to change, because another master was faster.
    """
    node = await api.get("Node", "", name)
    if node is None or taint_of(node) != old:
        return False
    taints = [each for each in node.get("spec", {}).get("taints") or () if each["key"] != LOST]
    if new is not None:
        taints.append({"key": LOST, "value": new, "effect": "NoSchedule"})
    # A patch replaces the whole list, so it must fail if Kubernetes has added a taint meanwhile.
    await api.amend(node, {"spec": {"taints": taints}})
    return True
