"""Determines the pod networks that a Kairos network plugin, such as the VPN, must route. No I/O.

kube-router, k0s' default, sends pod traffic without a tunnel to nodes in its own subnet, which in the VPN are all
nodes. The VPN drops these packets unless it knows each node's pod network.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_network

from kairos_core import Attachment, PodNetworks
from kairos_engine_k0s.arguments import kubelet_value
from kairos_engine_k0s.configuration import parse_ranges
from kairos_engine_k0s.launch import Launch


def pod_networks(launch: Launch, attachment: Attachment, assigned: Sequence[str]) -> PodNetworks | None:
    """Return the pod networks that the VPN must route (possibly none). Return None until this node has a pod CIDR."""
    addresses = (kubelet_value(launch.arguments, "node-ip") or "").split(",")
    ranges = launch.spec.routed_ranges
    if not (attachment.interface and attachment.node_ip in addresses and launch.runs_pods and ranges):
        return PodNetworks()
    if not assigned:
        return None
    pairs = [(own, whole) for own in parse_ranges(assigned) for whole in ranges if _is_inside(own, whole)]
    if not pairs:
        return PodNetworks()
    own, wholes = zip(*pairs, strict=True)
    return PodNetworks(attachment.interface, own, wholes, has_fallback=False)


def _is_inside(own: str, whole: str) -> bool:
    part = ip_network(own)
    network = ip_network(whole)
    return part.network_address in network and part.prefixlen > network.prefixlen
