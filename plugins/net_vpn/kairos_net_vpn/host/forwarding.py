"""IP forwarding: whether the kernel passes packets between this machine's interfaces, which `p2p.vpn.routes` needs.

Forwarding is off on a fresh machine. To enable it makes the machine a router, so the operator must say so.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from kairos_core import Prefix

_SYSCTLS = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}

_log = logging.getLogger(__name__)


def ensure_forwarding(routes: Iterable[Prefix], *, enable: bool) -> None:
    """Check that the kernel forwards packets for these networks; with `enable`, make it so. Log what is missing.

    Forwarding is never disabled again: by then other programs may need it.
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
            _log.warning("%s cannot be set here. Set it from outside: sysctl -w %s=1", name, name)


def _is_enabled(version: int) -> bool:
    """Say whether the kernel forwards packets of this IP version; False where the kernel lacks the version."""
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
    _log.info("%s is 1 now, as p2p.vpn.forward says", _SYSCTLS[version].replace("/", "."))
    return True
