"""Preflight checks for the kernel's WireGuard: kernel module, CAP_NET_ADMIN and UDP port."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Severity, VpnSettings
from kairos_core.model import Command, FindingKind, Remedy
from kairos_sdk.engine.kernel_checks import installed_modules
from kairos_sdk.overlay.attachment import check_net_admin, check_vpn_port

_MODULE = "wireguard"

_WIREGUARD_MISSING = FindingKind("wireguard-missing", is_per_machine=True)


def examine(settings: VpnSettings, root: Path = Path("/")) -> Iterator[Finding]:
    """Check each requirement of the VPN and yield a finding, unless `p2p.vpn.create` is false. Changes nothing."""
    if settings.create:
        yield _module(root)
        yield check_net_admin(root)
        # If a previous agent left the interface, it holds the port, and the next agent reuses it.
        if settings.port and not (root / "sys/class/net" / settings.interface).exists():
            yield check_vpn_port(settings, frozenset({"kairos"}), root)


def _module(root: Path) -> Finding:
    """Check that the WireGuard kernel module is loaded, built in or installed. The kernel loads it on demand."""
    release = platform.release()
    modules = installed_modules(root)
    if _MODULE in modules or (root / "sys/module" / _MODULE).exists():
        return Finding("WireGuard", Severity.OK, f"Linux {release} supports WireGuard")
    remedy = "install the distribution's full kernel (Linux 5.6 or later), or set p2p.plugins.networks: [vpn]"
    if not modules:
        message = f"cannot determine whether Linux {release} has WireGuard"
        return Finding(
            "WireGuard",
            Severity.NOTE,
            message,
            Remedy("run ", Command(f"modprobe {_MODULE}"), f" on the host; if that fails, {remedy}"),
            code="wireguard-unknown",
        )
    return Finding(
        "WireGuard", Severity.WRONG, f"Linux {release} has no kernel module {_MODULE}", remedy, kind=_WIREGUARD_MISSING
    )
