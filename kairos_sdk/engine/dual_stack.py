"""Prepares a node for pods with IPv6 addresses.

Kubernetes turns IPv6 forwarding on for them. The kernel then deletes the default route that a router has advertised,
and ignores new advertisements, on each interface whose sysctl `accept_ra` is 1. With 2, it keeps the route.
NetworkManager and systemd-networkd read the advertisements themselves, and set 0.
Sources: the kernel's Documentation/networking/ip-sysctl.rst; docs.k3s.io, networking/basic-network-options.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable

from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_sdk.kernel.sysctls import FORWARDING, read_sysctl
from kairos_sdk.service.definition import MARK, File
from kairos_sdk.service.installed_files import Disk

SYSCTL_FILE = "/etc/sysctl.d/90-kairos-ipv6.conf"

_INTERFACES = "net/ipv6/conf"

# Source: linux/route.h and ipv6_route.h.
_RTF_REJECT = 0x200
_RTF_ADDRCONF = 0x40000

_log = logging.getLogger(__name__)


def keep_ipv6_default_route(disk: Disk, networks: Iterable[str]) -> tuple[File, ...]:
    """If one of Kubernetes' `networks` is IPv6, let the LAN interfaces accept router advertisements with forwarding on.

    Call it before Kubernetes starts, and install the files that it returns: after a reboot, Kubernetes may start before
    the agent. Blocks.
    """
    if not any(":" in network for network in networks):
        return ()
    is_router = read_sysctl(FORWARDING[6], disk.root) == "1" and _has_static_default_route(disk)
    names = sorted(each.name for each in disk.path(f"/proc/sys/{_INTERFACES}").glob("*"))
    lines = []
    for name in names:
        if name in ("all", "default") or not is_lan_interface(name):
            continue
        sysctl = f"{_INTERFACES}/{name}/accept_ra"
        if read_sysctl(sysctl, disk.root) == "1" and not is_router:  # a router ignores advertisements on purpose
            try:
                disk.path(f"/proc/sys/{sysctl}").write_text("2")
            except OSError as error:
                _log.warning("cannot set %s to 2, so the IPv6 default route may be lost: %s", sysctl, error.strerror)
        if read_sysctl(sysctl, disk.root) == "2":
            lines.append(f"{sysctl} = 2\n")  # with slashes, because the name of a VLAN has a dot
    return (File(SYSCTL_FILE, "".join((f"{MARK}\n", *lines)), 0o644),) if lines else ()


def _has_static_default_route(disk: Disk) -> bool:
    """The second column has the prefix length, and the ninth the flags (net/ipv6/ip6_fib.c)."""
    rows = map(str.split, (disk.read("/proc/net/ipv6_route") or "").splitlines())
    return any(row[1] == "00" and not int(row[8], 16) & (_RTF_REJECT | _RTF_ADDRCONF) for row in rows)
