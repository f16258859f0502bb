"""Checks and enables IP forwarding, which `p2p.vpn.routes` needs.

Forwarding is off by default. It makes the machine a router, so the administrator must opt in.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from kairos_core import Prefix

_SYSCTLS = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}

_log = logging.getLogger(__name__)


def ensure_forwarding(routes: Iterable[Prefix], *, enable: bool) -> None:
    """Turn IP forwarding on if `enable` is set. Log a warning if these networks need forwarding and it is off.

    Forwarding is never turned off again, because other software may depend on it by then.
    """
    for version in sorted({route.version for route in routes}):
        if _is_enabled(version):
            continue
        name = _SYSCTLS[version].replace("/", ".")
        if not enable:
            _log.warning(
                "p2p.vpn.routes offers networks behind this node, but the kernel does not forward (%s is 0). "
                "Set p2p.vpn.forward: true, or run: sysctl -w %s=1",
                *(name, name),
            )
        elif not _enable(version):
            _log.warning("cannot set %s. Set it on the host: sysctl -w %s=1", name, name)


def _is_enabled(version: int) -> bool:
    """Return True if the kernel forwards packets of this IP version."""
    try:
        with open(f"/proc/sys/{_SYSCTLS[version]}") as switch:
            return switch.read().strip() != "0"
    except OSError:
        return False


def _enable(version: int) -> bool:
    try:
        with open(f"/proc/sys/{_SYSCTLS[version]}", "w") as switch:
            switch.write("1")
    except OSError:  # a container sees /proc/sys read-only
        return False
    _log.info("set %s to 1 because p2p.vpn.forward is true", _SYSCTLS[version].replace("/", "."))
    return True
