"""Reads this machine's LAN addresses, networks and MTU, and sets the sysctls needed to forward packets."""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from kairos_core import ConnectedNetwork, Prefix, is_lan_interface, netlink

_ETHERNET_MTU = 1500
_STRICT, _LOOSE = 1, 2
FLANNEL = "flannel"
"""The prefix of the names of flannel's interfaces."""
_FORWARDING = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Lan:
    """This machine's LAN addresses, the smallest MTU of its LAN interfaces, and the subnets of all its interfaces."""

    hosts: tuple[str, ...] = ()
    mtu: int = _ETHERNET_MTU
    networks: Mapping[Prefix, str] = field(default_factory=dict)  # each with its interface

    @property
    def connected(self) -> tuple[ConnectedNetwork, ...]:
        return tuple(ConnectedNetwork(interface, prefix) for prefix, interface in self.networks.items())


def read_lan(tunnel: str) -> Lan:
    """Return this machine's LAN addresses, MTU and networks, excluding those of the tunnel."""
    others = [each for each in netlink.interfaces() if each.name not in ("lo", tunnel)]
    found = [(address, each.mtu) for each in others for address in each.addresses if not address.own.is_link_local]
    found.sort(key=lambda pair: pair[0].own.version)
    lan = {str(each.own.ip): mtu for each, mtu in found if is_lan_interface(each.interface) and not each.is_lone}
    networks = {each.own.network: each.interface for each, _ in found}
    return Lan(tuple(lan), min(lan.values(), default=_ETHERNET_MTU), networks)


def has_ipv6(root: Path = Path("/")) -> bool:
    """Return True if a new interface can have an IPv6 address."""
    try:
        return (root / "proc/sys/net/ipv6/conf/default/disable_ipv6").read_text().strip() == "0"
    except OSError:
        return False


def boot_id() -> str:
    """Return the first 8 characters of the kernel's boot_id, which changes at each boot (random(4))."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()[:8]
    except OSError:
        return "0"


def ensure_forwarding(routes: Iterable[Prefix], *, enable: bool, settings: Path = Path("/proc/sys")) -> None:
    """Turn IP forwarding on if `enable` is true. Log a warning if these routes need forwarding and it is off.

    Forwarding is never turned off again, because other software may depend on it by then.
    """
    for version in sorted({route.version for route in routes}):
        switch, name = settings / _FORWARDING[version], _FORWARDING[version].replace("/", ".")
        if enable:
            with suppress(OSError):  # a container sees /proc/sys read-only
                switch.write_text("1")
        if not (switch.exists() and switch.read_text().strip() != "0"):
            _log.warning(
                "p2p.vpn.routes offers networks behind this node, but the kernel does not forward (%s is 0). "
                "Set p2p.vpn.forward: true, or run: sysctl -w %s=1",
                *(name, name),
            )


def loosen_reverse_path(tunnel: str, settings: Path = Path("/proc/sys/net/ipv4/conf")) -> str:
    """Change the reverse path filter (RFC 3704) from strict to loose on the VPN interface and flannel's interfaces.

    While one of two nodes sends pods' packets through WireGuard and the other through flannel's tunnel, each receives
    them on another interface than its route back uses, and a strict filter drops them. Returns the interface where that
    failed, or "". The larger value of `all` and the interface applies (Documentation/networking/ip-sysctl.rst).
    """
    for _, name in socket.if_nameindex():
        if name != tunnel and not name.startswith(FLANNEL):
            continue
        if max(_filter(settings / "all"), _filter(settings / name)) == _STRICT:
            with suppress(OSError):  # a container sees /proc/sys read-only
                (settings / name / "rp_filter").write_text(str(_LOOSE))
            if _filter(settings / name) != _LOOSE:
                return name
    return ""


def _filter(settings: Path) -> int:
    try:
        return int((settings / "rp_filter").read_text())
    except (OSError, ValueError):  # the interface is gone
        return 0
