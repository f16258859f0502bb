"""Preflight checks for the VPN: /dev/net/tun, CAP_NET_ADMIN, MTU, UDP port and address pool."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Severity, VpnSettings, netlink
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.model import Command, FindingKind, Remedy
from kairos_net_vpn.wireguard.spec import OVERHEAD
from kairos_sdk.overlay.attachment import check_net_admin, check_pool, check_vpn_port
from kairos_sdk.overlay.lan import Lan

_MIN_MTU = 1280  # the IPv6 minimum (RFC 8200, section 5)
_OWN_PROCESSES = frozenset(("kairos", "kairos_app.cli", "kairos_core.cli", "kairos_net_vpn.dataplane"))
"""Processes that may hold the VPN's port. A data plane outlives its agent, and the next agent takes it over."""

_TUN_MISSING = FindingKind("tun-missing", is_per_machine=True)
_TUN_DENIED = FindingKind("tun-denied", is_per_machine=True)
_MTU_TOO_SMALL = FindingKind("mtu-too-small", is_per_machine=True)


def examine(settings: VpnSettings, lan: Lan, root: Path = Path("/")) -> Iterator[Finding]:
    """Check each requirement of the VPN and yield the results, unless `create` is false. Changes nothing."""
    if settings.create:
        yield _device(root / "dev/net/tun")
        yield check_net_admin(root)
        yield _mtu(lan)
        yield check_vpn_port(settings, _OWN_PROCESSES, root)
        yield from check_pool(settings, lan.networks)


def _device(clone: Path) -> Finding:
    try:
        is_device = stat.S_ISCHR(clone.stat().st_mode)
    except OSError:
        is_device = False
    if not is_device:
        message = "/dev/net/tun does not exist, so the tunnel cannot be created"
        remedy = Remedy(Command("modprobe tun"), " (in a container: pass the device in), or set p2p.vpn.create: false")
        return Finding("tunnel device", Severity.WRONG, message, remedy, kind=_TUN_MISSING)
    if not os.access(clone, os.R_OK | os.W_OK):
        return Finding(
            "tunnel device",
            Severity.WRONG,
            "/dev/net/tun cannot be opened for writing",
            "run as root",
            kind=_TUN_DENIED,
        )
    return Finding("tunnel device", Severity.OK, "/dev/net/tun exists")


def _mtu(lan: Lan) -> Finding:
    needed = _MIN_MTU + OVERHEAD
    if lan.mtu < needed:
        message = f"the MTU of the LAN is {lan.mtu}: below {needed}, VPN packets are fragmented"
        small = (each.name for each in netlink.interfaces() if each.mtu < needed and is_lan_interface(each.name))
        commands = "; ".join(f"ip link set dev {name} mtu {needed}" for name in list(small) or ["INTERFACE"])
        return Finding(
            "MTU", Severity.WRONG, message, Remedy(Command(commands), "  # if the LAN allows it"), kind=_MTU_TOO_SMALL
        )
    return Finding("MTU", Severity.OK, f"the MTU of the LAN is {lan.mtu}")
