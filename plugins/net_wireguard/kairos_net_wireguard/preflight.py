"""Checks what the kernel's WireGuard needs of this machine before it is up: module, CAP_NET_ADMIN and port."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Port, Severity, VpnSettings, check_ports

_CAP_NET_ADMIN = 12  # linux/capability.h
_MODULE = "wireguard"


def examine(settings: VpnSettings, root: Path = Path("/")) -> Iterator[Finding]:
    """Yield a finding for each thing that the network needs; none when `create` is false. Changes nothing."""
    if settings.create:
        yield _module(root)
        yield _right(root / "proc/self/status")
        # The port of an interface that an agent has left belongs to the kernel, and to the next agent.
        if settings.port and not (root / "sys/class/net" / settings.interface).exists():
            remedy = "set another p2p.vpn.port, or 0 for any free one"
            yield check_ports("VPN port", [Port("udp", settings.port, "the VPN", remedy)], ("kairos",), root)


def _module(root: Path) -> Finding:
    """Look for the module, loaded, built in or to be loaded: the kernel loads it with the first interface."""
    release = platform.release()
    folder = root / "lib/modules" / release
    files = [*_lines(folder / "modules.builtin"), *(line.partition(":")[0] for line in _lines(folder / "modules.dep"))]
    is_there = any(Path(file).name.partition(".")[0] == _MODULE for file in files)
    if is_there or (root / "sys/module" / _MODULE).exists():
        return Finding("WireGuard", Severity.OK, f"Linux {release} has it")
    remedy = "install the distribution's full kernel (Linux 5.6 or later), or set p2p.plugins.networks: [vpn]"
    if not files:
        message = f"it cannot be seen from here whether Linux {release} has WireGuard"
        return Finding("WireGuard", Severity.NOTE, message, f"run modprobe {_MODULE} on the host; else {remedy}")
    return Finding("WireGuard", Severity.WRONG, f"Linux {release} has no module {_MODULE}", remedy)


def _right(status: Path) -> Finding:
    fields = dict(line.partition(":")[::2] for line in _lines(status))
    if int(fields.get("CapEff", "0"), 16) >> _CAP_NET_ADMIN & 1:
        return Finding("CAP_NET_ADMIN", Severity.OK, "networks can be configured")
    remedy = "run as root (in a container: add the capability NET_ADMIN)"
    return Finding("CAP_NET_ADMIN", Severity.WRONG, "this process may not configure networks", remedy)


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text().splitlines()
    except OSError:
        return []
