"""Sets up pod networking: a Linux bridge on each node, routes to other nodes' pod subnets, and outbound NAT.

There is no tunnel. The routes lead over the VPN, or without it over a LAN that all nodes share.
Source: cni.dev, the plugins bridge, host-local and portmap.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from kairos_core import EngineError, NodePlan, PodNetworks, netlink
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import API_ADDRESS
from kairos_engine_kubeadm.programs import require
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState
from kairos_sdk.kubernetes.client import Credentials, KubernetesClient, Watch
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

CNI_CONFIG = "/etc/cni/net.d/10-kairos.conflist"
CNI_PLUGINS = ("bridge", "host-local", "loopback", "portmap")
BRIDGE = "cni0"
TABLE = "ip kairos_kubeadm_pods"

ROUTE_PROTOCOL = 76
"""Marks our routes: `ip route show proto 76`. The VPN uses 75."""

_ALLOCATIONS = "/var/lib/cni/networks/kairos"


@dataclass(frozen=True, slots=True)
class PodSubnet:
    """A node's pod subnet and its address. The address is None until the node's kubelet reports one."""

    network: IPv4Network
    gateway: IPv4Address | None


def parse_node(node: Mapping[str, Any]) -> PodSubnet | None:
    """Return a Node object's pod subnet, or None if it has none yet. The node's reported address is untrusted."""
    try:
        network = IPv4Network(node["spec"]["podCIDR"])
    except KeyError, ValueError:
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
        self._disk = disk
        self._changed = changed
        self._watch = Watch("Node", parse_node)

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


def cni_config(subnet: IPv4Network, mtu: int) -> str:
    """Return the CNI configuration for this node's subnet."""
    bridge = {"type": "bridge", "bridge": BRIDGE, "isDefaultGateway": True, "hairpinMode": True, "mtu": mtu}
    bridge["ipam"] = {"type": "host-local", "ranges": [[{"subnet": str(subnet)}]]}
    host_ports = {"type": "portmap", "capabilities": {"portMappings": True}}
    return json.dumps({"cniVersion": "1.0.0", "name": "kairos", "plugins": [bridge, host_ports]}, indent=1) + "\n"


def nat_rules(pod_range: str) -> str:
    """Return the nftables commands that give pod traffic the node's address when it leaves the cluster."""
    outside = f"ip saddr {pod_range} ip daddr != {pod_range} ip daddr != 224.0.0.0/4"
    return (
        f"add table {TABLE}; flush table {TABLE}; "
        f"add chain {TABLE} postrouting {{ type nat hook postrouting priority 100; }}; "
        f"add rule {TABLE} postrouting {outside} masquerade"
    )


class PodNetwork:
    """The pod network of this node. Its methods raise EngineError."""

    def __init__(self, disk: Disk, pod_range: str, kernel: KernelReconciler | None = None) -> None:
        self._disk = disk
        self._range = pod_range
        self._kernel = kernel or KernelReconciler()
        self.warning = ""
        """Why the pods of some node cannot be reached; empty if all can."""

    @property
    def subnet(self) -> str | None:
        """The subnet of this node's pods. It is read from disk, so it is known immediately after a restart."""
        found = re.search(r'"subnet": "([\d./]+)"', self._disk.read(CNI_CONFIG) or "")
        return found[1] if found else None

    def report(self, plan: NodePlan) -> PodNetworks | None:
        """Return the pod networks for the VPN; None while this node has no subnet."""
        subnet = self.subnet
        interface = plan.attachment.interface or ""
        return PodNetworks(interface, (subnet,), (self._range,), has_fallback=False) if subnet else None

    async def converge(self, plan: NodePlan, subnets: Mapping[str, PodSubnet] | None) -> None:
        """Update NAT, the Linux bridge and the routes to other nodes' pods. If `subnets` is None, update only NAT."""
        self._kernel.want("pod NAT", DesiredState(tables={TABLE: nat_rules(self._range)}))
        await self._kernel.load_tables()
        if reason := self._kernel.table_failures.get(TABLE):
            raise EngineError(f"cannot set up NAT for pods: {reason}")
        if subnets is None:
            return
        if (own := subnets.get(plan.node_name)) is not None:
            await self._configure_bridge(own.network, plan.attachment.interface)
        self._set_routes({name: each for name, each in subnets.items() if name != plan.node_name})

    async def remove(self) -> None:
        """Remove the NAT rules, Linux bridge, routes and everything else that the method `converge` created."""
        self._disk.remove(CNI_CONFIG)
        await self._delete_bridge()
        self._set_routes({})
        self._kernel.want("pod NAT", DesiredState())
        await self._kernel.load_tables()
        await run_program(require("nft"), f"add table {TABLE}; delete table {TABLE}")

    async def _configure_bridge(self, subnet: IPv4Network, interface: str | None) -> None:
        if not subnet.subnet_of(IPv4Network(self._range)):
            raise EngineError(
                f"Kubernetes gave this node the pod subnet {subnet}, which is outside {self._range}. "
                "Set networking.podSubnet in kubeadm.cluster as on the first master."
            )
        if self.subnet not in (None, str(subnet)):  # the node was deleted, and has registered again
            await self._delete_bridge()
        mtu = self._disk.read(f"/sys/class/net/{interface}/mtu") if interface else None
        config = cni_config(subnet, int(mtu or 1500))
        if self._disk.read(CNI_CONFIG) != config:
            await finish_in_thread(self._disk.write, File(CNI_CONFIG, config, 0o644))

    async def _delete_bridge(self) -> None:
        await run_program(require("ip"), "link", "del", BRIDGE, accept=(0, 1, 2))
        delete_tree(self._disk.path(_ALLOCATIONS), ignore_errors=True)

    def _set_routes(self, others: Mapping[str, PodSubnet]) -> None:
        routes = {
            name: netlink.Route("", each.network, gateway=each.gateway, protocol=ROUTE_PROTOCOL)
            for name, each in sorted(others.items())
            if each.network.subnet_of(IPv4Network(self._range)) and each.gateway is not None
        }
        self._kernel.want("pod routes", DesiredState(routes=tuple(routes.values()), protocols=(ROUTE_PROTOCOL,)))
        failed = self._kernel.route_failures("")
        warnings = (
            f"no route to the pods of {name} via {route.gateway}: {failed[route.destination]}. "
            "Turn on the VPN, or use another CNI plugin (kubeadm.pod_network: none)"
            for name, route in routes.items()
            if route.destination in failed
        )
        self.warning = next(warnings, "")
