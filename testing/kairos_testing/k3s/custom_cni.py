"""Keeps the Nodes of a fake cluster without a built-in pod network NotReady, until the user installs one.

No pods run, so any DaemonSet that mounts the directory for CNI configurations counts as a pod network.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kairos_testing.k3s.store import Store

NO_NETWORK = (
    "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:Network plugin "
    "returns error: cni plugin not initialized"
)

_DIRECTORY = "/etc/cni/net.d"

POD_NETWORK = {
    "apiVersion": "apps/v1",
    "kind": "DaemonSet",
    "metadata": {"name": "pod-network", "namespace": "kube-system"},
    "spec": {"template": {"spec": {"containers": [], "volumes": [{"name": "cni", "hostPath": {"path": _DIRECTORY}}]}}},
}
"""An object that a test creates to install a pod network."""


def require_pod_network(nodes: Iterable[dict[str, Any]], store: Store) -> None:
    """Mark the Ready ones of some Nodes as NotReady, unless the cluster has a pod network."""
    with store.records(read_only=True) as records:
        daemon_sets = [each["object"] for key, each in records.items() if key.startswith("daemonsets/")]
    if any(each and _configures_cni(each) for each in daemon_sets):
        return
    for node in nodes:
        ready = node["status"]["conditions"][0]
        if ready["status"] == "True":
            ready |= {"status": "False", "reason": "KubeletNotReady", "message": NO_NETWORK}


def _configures_cni(daemon_set: Mapping[str, Any]) -> bool:
    pod = daemon_set.get("spec", {}).get("template", {}).get("spec", {})
    return any(each.get("hostPath", {}).get("path") == _DIRECTORY for each in pod.get("volumes", ()))
