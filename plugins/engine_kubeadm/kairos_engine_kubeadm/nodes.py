"""Watches the cluster's nodes for their pod subnets."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import API_ADDRESS
from kairos_sdk.kubernetes.client import Credentials, KubernetesClient, Watch
from kairos_sdk.service.installed_files import Disk


@dataclass(frozen=True, slots=True)
class PodSubnet:
    """A node's pod subnet and its address. The address is None until the node's kubelet reports one."""

    network: IPv4Network
    gateway: IPv4Address | None


def parse_node(node: Mapping[str, Any]) -> PodSubnet | None:
    """Return a Node object's pod subnet, or None if it has none yet. The node's reported address is untrusted."""
    try:
        network = IPv4Network(node["spec"]["podCIDR"])
    except (KeyError, ValueError):
        return None
    for each in node.get("status", {}).get("addresses", ()):
        if each.get("type") == "InternalIP":
            try:
                return PodSubnet(network, IPv4Address(each.get("address")))
            except ValueError:
                continue
    return PodSubnet(network, None)


class NodeWatch:
    """Watches the pod subnets of all nodes, and calls the callback `changed` after each change.

    The attribute `subnets` holds the result. It is None at first.
    """

    def __init__(self, disk: Disk, changed: Callable[[], None]) -> None:
        self.subnets: Mapping[str, PodSubnet] | None = None
        self._disk, self._changed, self._watch = disk, changed, Watch("Node", parse_node)

    async def run(self) -> None:
        """Watch the cluster's nodes until cancelled. The node's status reports a silent API server."""
        await self._watch.run(self._connect, self._update)

    def _connect(self) -> KubernetesClient:
        files = (self._disk.path(name).read_text() for name in (paths.CA_CERTIFICATE, paths.KUBELET_CERTIFICATE))
        return KubernetesClient(Credentials(API_ADDRESS.host, API_ADDRESS.port, *files), "kairos")

    def _update(self) -> None:
        if self._watch.objects != self.subnets:
            self.subnets = dict(self._watch.objects)
            self._changed()
