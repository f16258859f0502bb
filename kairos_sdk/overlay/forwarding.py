"""Declares the sysctls that a VPN needs to forward packets for subnets and pods."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from kairos_core.host.netlink import Ip, interface_addresses
from kairos_core.net.prefixes import Prefix
from kairos_core.net.vpn_settings import VpnSettings
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState, Sysctl
from kairos_sdk.kernel.sysctls import FORWARDING, read_sysctl

FLANNEL = "flannel"
"""The name prefix of flannel's interfaces."""

RP_FILTER = "rp_filter"

_log = logging.getLogger(__name__)


def want_forwarding(kernel: KernelReconciler, settings: VpnSettings) -> None:
    """If `p2p.vpn.forward` is set, keep IP forwarding on for `p2p.vpn.routes`. Otherwise warn if forwarding is off.

    Forwarding makes the machine a router, so the administrator must opt in.
    """
    if settings.forward:
        kernel.want("forwarding", DesiredState(forwarded=settings.routes))
        return
    for path in (FORWARDING[version] for version in sorted({route.version for route in settings.routes})):
        if read_sysctl(path) == "0":
            _log.warning(
                "p2p.vpn.routes advertises subnets behind this node, but IP forwarding is off (%s is 0). Set "
                "p2p.vpn.forward: true, or run: sysctl -w %s=1",
                *[path.replace("/", ".")] * 2,
            )


def want_loose_reverse_path(kernel: KernelReconciler, tunnel: str) -> str:
    """Keep rp_filter loose on the VPN and flannel interfaces. Return an interface on which this failed, or "".

    While one of two nodes sends pods' packets through the VPN and the other still through flannel's tunnel, each
    receives them on another interface than its route back uses, and a strict filter drops them.
    """
    kernel.want("pods", DesiredState(loose=(tunnel, f"{FLANNEL}*")))
    failed = (each.piece.path.split("/") for each in kernel.failures if isinstance(each.piece, Sysctl))
    return next((path[-2] for path in failed if path[-1] == RP_FILTER), "")


def read_sources(own: Iterable[Prefix]) -> Mapping[int, Ip]:
    """Return, for each IP version, the source address that flannel uses from this node to other nodes' pods.

    That is the address of flannel's VXLAN device: the first of this node's pod network. With host-gw there is none.
    """
    held = {card.own.ip for card in interface_addresses() if card.interface.startswith(FLANNEL)}
    return {prefix.version: prefix.network_address for prefix in own if prefix.network_address in held}
