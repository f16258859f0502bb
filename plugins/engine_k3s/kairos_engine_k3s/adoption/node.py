"""This machine's Node, as the running cluster knows it."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass, field

from kairos_core import EngineError
from kairos_core.kubernetes.credentials import read_kubeconfig
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.reserve import kubelet_kubeconfig
from kairos_sdk.engine.node_status import node_name
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.service.installed_files import Disk

_CLIENT = "kairos-adoption"


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A Node. `cluster` is a hash of the cluster's certificate authority.

    `words` are the arguments with which k3s runs, including those from its configuration files. It has split each
    `--flag=value` in two, and has replaced secrets with asterisks. Source: k3s-io/k3s, pkg/nodeconfig/nodeconfig.go.
    """

    name: str
    cluster: str
    version: str
    addresses: tuple[str, ...]
    is_ready: bool = True
    flannel_address: str = ""
    etcd_address: str = ""
    has_ipv6_pods: bool = False
    words: tuple[str, ...] = field(default=(), repr=False)


async def read_node(launch: Launch, disk: Disk) -> Node:
    """Ask the cluster for this machine's Node, with the kubelet's certificate. Raises EngineError."""
    file = disk.path(kubelet_kubeconfig(launch))
    try:
        credentials = read_kubeconfig(file)
        name = node_name(credentials)
    except (OSError, ValueError) as error:
        raise EngineError(f"its k3s has not joined a cluster: cannot use {file} ({error})") from None
    item = await KubernetesClient(credentials, _CLIENT).get("Node", "", name)
    if item is None:
        raise EngineError(f"the cluster has no Node {name}. Restart k3s on this machine, so that it registers again")
    return _node(item, hashlib.sha256(credentials.authority.strip().encode()).hexdigest()[:16])


def administrator(launch: Launch, disk: Disk) -> KubernetesClient:
    """Return a client with the rights of this server's own kubeconfig. Raises EngineError."""
    return KubernetesClient(disk.read(launch.kubeconfig) or "", _CLIENT)


def _node(item: Object, cluster: str) -> Node:
    annotations = item["metadata"].get("annotations") or {}
    status = item.get("status") or {}
    conditions = {each["type"]: each["status"] for each in status.get("conditions") or ()}
    return Node(
        name=item["metadata"]["name"],
        cluster=cluster,
        version=(status.get("nodeInfo") or {}).get("kubeletVersion", ""),
        addresses=tuple(each["address"] for each in status.get("addresses") or () if each["type"] == "InternalIP"),
        is_ready=conditions.get("Ready") == "True",
        flannel_address=annotations.get("flannel.alpha.coreos.com/public-ip", ""),
        etcd_address=annotations.get("etcd.k3s.cattle.io/node-address", ""),
        has_ipv6_pods=any(":" in each for each in (item.get("spec") or {}).get("podCIDRs") or ()),
        words=_words(annotations.get("k3s.io/node-args") or "[]"),
    )


def _words(annotation: str) -> tuple[str, ...]:
    try:
        return tuple(map(str, json.loads(annotation)))
    except ValueError, TypeError:
        raise EngineError("the annotation k3s.io/node-args of its Node is not a list in JSON") from None
