"""Reads from the kernel's tables to which node flannel sends the packets for each node's pods, and from which address.

Flannel has this from Kubernetes. Its VXLAN backend fills two tables: the neighbour table has a link address for the
first address of a node's pod network, and the bridge's forwarding table has the node's address for that link address.
Its host-gw backend makes a route with the node as gateway, as do kube-router and the kubeadm engine. Sources:
flannel-io/flannel pkg/backend/vxlan/vxlan_network.go and pkg/backend/hostgw; linux/neighbour.h.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address

from kairos_core import Prefix, interface_addresses
from kairos_core.overlay.topology import Ip
from kairos_net_vpn.host.lan import gateway_routes
from kairos_net_vpn.host.netlink import attributes, dump
from kairos_net_vpn.host.reverse_path import FLANNEL

_GET_NEIGHBOURS, _DESTINATION, _LINK = 30, 1, 2
_NEIGHBOUR = struct.Struct("=BxxxiHBB")  # struct ndmsg


def read_pod_nodes(tunnel: str) -> Mapping[Ip, Ip]:
    """Return each node's address by the first address of its pod network; empty where flannel has no tables."""
    nodes: dict[Ip, Ip] = dict(gateway_routes(tunnel))
    indices = {index for index, name in socket.if_nameindex() if name.startswith(FLANNEL)}
    if not indices:
        return nodes
    forwarded = {(index, link): node for index, node, link in _neighbours(socket.AF_BRIDGE, indices)}
    for family in (socket.AF_INET, socket.AF_INET6):
        for index, first, link in _neighbours(family, indices):
            if (index, link) in forwarded:
                nodes[first] = forwarded[index, link]
    return nodes


def read_sources(own: Iterable[Prefix]) -> Mapping[int, Ip]:
    """Return, by IP version, the source address that flannel's routes give this node's packets to other nodes' pods.

    That is the address of flannel's VXLAN device: the first of this node's pod network. With host-gw there is none.
    """
    held = {card.own.ip for card in interface_addresses() if card.interface.startswith(FLANNEL)}
    return {prefix.version: prefix.network_address for prefix in own if prefix.network_address in held}


def _neighbours(family: int, indices: set[int]) -> Iterator[tuple[int, Ip, bytes]]:
    """Yield (interface index, IP address, link address) of the neighbours on these interfaces."""
    try:
        for message in dump(_GET_NEIGHBOURS, _NEIGHBOUR.pack(family, 0, 0, 0, 0)):
            index, values = _NEIGHBOUR.unpack_from(message)[1], attributes(message, _NEIGHBOUR.size)
            if index in indices and _DESTINATION in values and _LINK in values:
                yield index, ip_address(values[_DESTINATION]), values[_LINK]
    except OSError:  # a kernel without this address family
        return
