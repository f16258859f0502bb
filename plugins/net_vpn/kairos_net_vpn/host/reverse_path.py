"""Sets the reverse path filter (RFC 3704) to loose on the VPN and flannel interfaces, so that pod traffic passes.

While one of two nodes sends pods' packets through the VPN and the other still through flannel's tunnel, each receives
them on another interface than its route back uses, and a strict filter drops them. A loose one accepts any route back.
Source: Documentation/networking/ip-sysctl.rst, rp_filter: the larger value counts, of `all` and of the interface.
"""

from __future__ import annotations

import socket

_SETTING = "/proc/sys/net/ipv4/conf/{}/rp_filter"
_STRICT, _LOOSE = 1, "2"
FLANNEL = "flannel"
"""The name prefix of flannel's interfaces."""


def loosen(tunnel: str) -> str:
    """Change a strict reverse path filter to loose on the VPN's and flannel's interfaces.

    Returns the interface where that failed, or "" on success.
    """
    names = [name for _, name in socket.if_nameindex() if name == tunnel or name.startswith(FLANNEL)]
    return next((name for name in names if _is_strict(name) and not _set_loose(name)), "")


def _is_strict(interface: str) -> bool:
    """Return True if the kernel drops packets from this interface whose return route uses another interface."""
    return max(_value("all"), _value(interface)) == _STRICT


def _value(name: str) -> int:
    try:
        with open(_SETTING.format(name)) as setting:
            return int(setting.read())
    except (OSError, ValueError):  # the interface is gone
        return 0


def _set_loose(interface: str) -> bool:
    try:
        with open(_SETTING.format(interface), "w") as setting:
            setting.write(_LOOSE)
    except OSError:  # a container sees /proc/sys read-only
        return False
    return True
