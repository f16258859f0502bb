"""Decides which network interfaces connect to the local network, from the kind of link that the kernel reports.

Hardware does, and tunnels do not. A bridge does if hardware is attached to it. Only where the kind is ambiguous does
the name decide: both ends of a veth pair look alike, but a container's end is called `eth0`.
"""

from __future__ import annotations

import re
import socket
import time
from contextlib import suppress

from kairos_core.host import netlink
from kairos_core.host.netlink_events import until_changed
from kairos_core.system import IS_LINUX

_PHYSICAL = frozenset(("", "bond", "team", "vlan", "macvlan", "ipvlan", "dsa", "ipoib"))
"""Hardware, which has no kind, and the kinds that extend hardware. Source: ip-link(8)."""

_TUNNELS = frozenset((
    *("tun", "wireguard", "amneziawg", "ovpn", "ovpn-dco", "ppp", "xfrm", "vti", "vti6", "vxlan", "geneve"),
    *("ipip", "sit", "ip6tnl", "gre", "gretap", "ip6gre", "ip6gretap", "erspan", "ip6erspan"),
))  # fmt: skip
_INTERNAL = frozenset(("bridge", "dummy", "ifb", "macvtap"))

_REUSE = 0.05
"""Seconds for which the list of uplinks is reused, so that a loop over all interfaces reads it once."""

_NOT_LAN = re.compile(
    r"""
    lo | dummy.* | ifb.*                                     # the machine itself
    | docker.* | br-[0-9a-f]{12} | veth.* | podman.*         # containers (br- and an id: a Docker network)
    | cni.* | flannel.* | cilium.* | lxc.* | cali.* | kube-.* | nodelocaldns  # Kubernetes
    | virbr.* | vnet.* | lxdbr.*                             # virtual machines
    | kairos.* | edgevpn.* | tun.* | tap.* | wg.* | tailscale.* | zt.* | ppp.*  # our own tunnel, and others
    | sit.* | gre.* | gretap.* | erspan.* | ip6tnl.* | ip6gre.* | ip_vti.* | ip6_vti.* | vxlan.*
    | utun.* | awdl.* | llw.* | bridge1\d\d                  # macOS: tunnels, AirDrop, virtual machines
    """,
    re.VERBOSE,
)

_kinds: dict[tuple[str, int], str] = {}  # by name and index; an interface never changes its kind
_last_uplinks: list[tuple[float, frozenset[str]]] = []


def is_lan_interface(name: str) -> bool:
    """Return True if an interface may connect to the local network.

    False for loopback, tunnels, and the bridges and links of containers, Kubernetes and virtual machines. For an
    interface that does not exist, the name decides.
    """
    kind = _kind(name)
    if kind is None or name == "lo":
        return has_lan_name(name)
    if kind in _PHYSICAL:
        return True
    if kind in _TUNNELS and kind != "tun":  # a tap device, whose kind is also "tun", may be a container's uplink
        return False
    return (kind not in (*_INTERNAL, "tun") and has_lan_name(name)) or name in _uplinks()


def is_hardware(name: str) -> bool:
    """Return True for a network card, a VLAN or bond on one, or a bridge that has one. No pod is behind it."""
    kind = _kind(name)
    return name != "lo" and (kind in _PHYSICAL or (kind == "bridge" and name in _uplinks()))


def is_tunnel(name: str) -> bool:
    """Return True if an interface is a tunnel, such as that of another VPN."""
    return _kind(name) in _TUNNELS and not is_lan_interface(name)


def has_lan_name(name: str) -> bool:
    """Return False if a name is one that container, virtual machine or VPN software gives to its interfaces."""
    return _NOT_LAN.fullmatch(name) is None


def _kind(name: str) -> str | None:
    if not IS_LINUX:
        return None
    try:
        return _read_kind(name)
    except OSError:
        return None


@until_changed
def _read_kind(name: str) -> str | None:
    key = name, socket.if_nametoindex(name)
    if key not in _kinds:
        indexes = socket.if_nameindex()
        links = netlink.link_kinds()
        _kinds.clear()
        _kinds.update({(each, index): links[each][0] for index, each in indexes if each in links})
    return _kinds.get(key)


def _uplinks() -> frozenset[str]:
    """Return the bridges that have a hardware port, and the Ethernet interfaces that lead to the default gateway."""
    for read_at, names in _last_uplinks:
        if time.monotonic() < read_at + _REUSE:
            return names
    found: frozenset[str] = frozenset()
    with suppress(OSError):
        found = _read_uplinks()
    _last_uplinks[:] = [(time.monotonic(), found)]
    return found


@until_changed
def _read_uplinks() -> frozenset[str]:
    found = {master for kind, master in netlink.link_kinds().values() if kind in _PHYSICAL}
    gateways = {each.interface for each in netlink.routes() if each.gateway and not each.destination.prefixlen}
    if gateways := {name for name in gateways - found if _kind(name) not in _PHYSICAL}:
        found |= {each.name for each in netlink.interfaces() if each.name in gateways and each.is_multicast}
    return frozenset(found)
