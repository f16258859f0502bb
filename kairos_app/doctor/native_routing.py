"""Finds routes of the user's CNI plugin whose packets Kairos drops. No I/O.

The VPN accepts a packet only from the peer that owns its source, and knows only the subnets of built-in pod networks.
The firewall drops packets from the LAN to pods.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kairos_core.host.netlink import PROTOCOL, Route
from kairos_core.model import Finding, Severity
from kairos_sdk.firewall.rules import PortFilter

_BY_HAND = (3, 4)
"""RTPROT_BOOT and RTPROT_STATIC, which mark an administrator's routes. Source: linux/rtnetlink.h."""

_USE_TUNNEL = "turn off the plugin's native routing, and let it use a tunnel, such as VXLAN, on {}"


def examine_native_routing(ports: PortFilter, routes: Sequence[Route], filtered: Collection[str]) -> Iterator[Finding]:
    """Yield a finding for the first such route. `filtered` are the interfaces on which the firewall drops packets."""
    # The VPN does carry the subnet routes that this node has accepted.
    accepted = [each.destination for each in routes if each.protocol == PROTOCOL and each.destination.prefixlen > 1]
    for route in routes:
        first = route.destination.network_address
        if route.gateway is None or route.protocol == PROTOCOL or any(first in each for each in accepted):
            continue
        is_of_plugin = route.interface == ports.interface and route.protocol not in _BY_HAND  # with a range of its own
        if not is_of_plugin and not any(first in each for each in ports.networks):
            continue
        remedy = _USE_TUNNEL.format(ports.interface)
        if route.interface == ports.interface:
            obstacle = "the VPN"
        elif route.interface in filtered:
            obstacle = "p2p.vpn.firewall"
            remedy += "; or set p2p.vpn.firewall: false"
        else:
            continue
        message = (
            f"your CNI plugin routes the pods in {route.destination} over {route.interface} without a tunnel, and "
            f"{obstacle} drops such packets"
        )
        yield Finding("pod network", Severity.WRONG, message, remedy, code="native-routing-dropped")
        return
