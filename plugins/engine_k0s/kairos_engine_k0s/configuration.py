"""Builds k0s.yaml, the configuration file of a k0s controller, from the node's desired configuration. No I/O.

Only `spec.api` and `spec.storage` are a node's own. All other parts must be equal on each controller of a cluster, so
they depend only on facts that all controllers know. Source: docs.k0sproject.io, pages configuration,
high-availability, nllb.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import yaml

from kairos_core import NodePlan, Role

METRICS_PORT = 9090
"""The port where kube-router serves its metrics. k0s' default, 8080, is the port of Kairos' own API."""


def cluster_config(plan: NodePlan, given: Mapping[str, Any]) -> str:
    """Return the text of k0s.yaml: Kairos' values merged with the user's. It may contain a password."""
    place = plan.attachment
    names = dict.fromkeys(name for name in (place.endpoint, place.node_ip, *plan.tls_names) if name)
    api: dict[str, Any] = {"address": place.node_ip} if place.node_ip else {}
    # Never externalAddress: kube-proxy would then reach the API server through an address that kube-vip brings up,
    # which runs in pods and so needs kube-proxy first.
    api["sans"] = list(names)
    network: dict[str, Any] = {"provider": "kuberouter", "kuberouter": {"metricsPort": METRICS_PORT}}
    if plan.role in (Role.CLUSTER_INIT, Role.HA):
        # Workers find another controller when the one through which they joined is lost.
        network["nodeLocalLoadBalancing"] = {"enabled": True}
    ours = {
        "apiVersion": "k0s.k0sproject.io/v1beta1",
        "kind": "ClusterConfig",
        "metadata": {"name": "k0s"},
        "spec": {"api": api, "storage": _storage(plan), "network": network},
    }
    return "# Written by Kairos; changes are overwritten. See the k0s block of its configuration.\n" + yaml.safe_dump(
        merged(ours, given), sort_keys=False
    )


def merged(ours: Mapping[str, Any], theirs: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two mappings key by key. Any other user value, including a list, replaces Kairos' value."""
    result = dict(ours)
    for key, value in theirs.items():
        known = result.get(key)
        result[key] = merged(known, value) if isinstance(known, Mapping) and isinstance(value, Mapping) else value
    return result


def _storage(plan: NodePlan) -> dict[str, Any]:
    if plan.datastore is not None:
        return {"type": "kine", "kine": {"dataSource": plan.datastore.get_secret_value()}}
    peer = {"etcd": {"peerAddress": plan.attachment.node_ip}} if plan.attachment.node_ip else {}
    return {"type": "etcd", **peer}
