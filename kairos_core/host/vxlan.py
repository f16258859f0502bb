"""Reads the kernel's VXLAN devices, and finds the interface that carries each tunnel. Source: linux/if_link.h."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from sys import byteorder

from kairos_core.host import netlink
from kairos_core.host.netlink_events import until_changed
from kairos_core.host.netlink_requests import DUMP, LINK, interface_names, send_request, split

_LINK_ATTRIBUTES = 32  # their offset in a reply
_TYPE_MASK = 0x3FFF  # NLA_TYPE_MASK

_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1
_IFLA_INFO_DATA = 2

# IFLA_VXLAN_*
_GROUP = 2  # also a single remote address
_LINK = 3
_LOCAL = 4
_PORT = 15
_GROUP6 = 16
_LOCAL6 = 17


@dataclass(frozen=True, slots=True)
class VxlanDevice:
    """A tunnel's UDP port, and the interface that carries it. That is "" if a program chooses it for each packet."""

    port: int
    underlay: str


@until_changed
def vxlan_devices() -> list[VxlanDevice]:
    """Return the VXLAN devices of this network namespace. Raises OSError."""
    devices = []
    for reply in send_request(LINK, DUMP):
        link = _attributes(reply[_LINK_ATTRIBUTES:])
        details = _attributes(link.get(_IFLA_LINKINFO, b""))
        if details.get(_IFLA_INFO_KIND) == b"vxlan\0":
            options = _attributes(details[_IFLA_INFO_DATA])
            devices.append(VxlanDevice(int.from_bytes(options[_PORT], "big"), _underlay(options)))
    return devices


def _underlay(options: Mapping[int, bytes]) -> str:
    if index := options.get(_LINK):
        return interface_names().get(int.from_bytes(index, byteorder), "")
    if local := options.get(_LOCAL) or options.get(_LOCAL6):
        return next((each.interface for each in netlink.interface_addresses() if each.own.packed == local), "")
    if remote := options.get(_GROUP) or options.get(_GROUP6):
        route = netlink.route_to(ip_address(remote))
        return route.interface if route else ""
    return ""


def _attributes(data: bytes) -> dict[int, bytes]:
    """Return the value of each attribute by its type, without the padding."""
    values = {}
    for number, attribute in split(data, "=HH"):
        length = int.from_bytes(attribute[:2], byteorder)
        values[number & _TYPE_MASK] = attribute[4:length]
    return values
