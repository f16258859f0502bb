"""Checks what the VPN needs of this machine before it is up: /dev/net/tun, CAP_NET_ADMIN, MTU and port."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Severity, VpnSettings
from kairos_core.overlay.attachment import check_net_admin, check_pool, check_vpn_port
from kairos_net_vpn.host.lan import Lan
from kairos_net_vpn.wireguard.spec import OVERHEAD

_LEAST_MTU = 1280  # of IPv6 (RFC 8200, section 5), and so of the tunnel
_OURS = frozenset(("kairos", "kairos_core.cli", "kairos_net_vpn.dataplane"))
"""Programs that may hold the VPN's port. A data plane may: it outlives its agent, and the next agent takes it over."""


def examine(settings: VpnSettings, lan: Lan, root: Path = Path("/")) -> Iterator[Finding]:
    """Yield a finding for each thing that the VPN needs; none when `create` is false. Changes nothing."""
    if settings.create:
        yield _device(root / "dev/net/tun")
        yield check_net_admin(root)
        yield _mtu(lan)
        yield check_vpn_port(settings, _OURS, root)
        yield from check_pool(settings, lan.networks)


def _device(clone: Path) -> Finding:
    try:
        is_device = stat.S_ISCHR(clone.stat().st_mode)
    except OSError:
        is_device = False
    if not is_device:
        message = "/dev/net/tun is not there, so no tunnel can be made"
        remedy = "modprobe tun (in a container: give it the device), or set p2p.vpn.create: false"
        return Finding("tunnel device", Severity.WRONG, message, remedy)
    if not os.access(clone, os.R_OK | os.W_OK):
        return Finding("tunnel device", Severity.WRONG, "/dev/net/tun cannot be opened for writing", "run as root")
    return Finding("tunnel device", Severity.OK, "/dev/net/tun is there")


def _mtu(lan: Lan) -> Finding:
    needed = _LEAST_MTU + OVERHEAD
    if lan.mtu < needed:
        message = f"the MTU of the LAN is {lan.mtu}: below {needed}, packets of the VPN are sent in fragments"
        return Finding(
            "MTU", Severity.WRONG, message, f"ip link set dev INTERFACE mtu {needed} or more, as the LAN allows"
        )
    return Finding("MTU", Severity.OK, f"the LAN carries {lan.mtu} bytes")
