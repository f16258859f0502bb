"""Reads and changes the kernel's network interfaces, addresses, routes and routing rules (rtnetlink(7)).

Each request opens its own socket, so it acts on the network namespace of the calling thread. In the agent's event loop,
interfaces, addresses and routes are read again only after a change, so callers may poll them. Calls are short enough to
make from the event loop, and raise OSError if the kernel rejects the request. On macOS and Windows, only the interfaces
and their addresses can be read.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv6Address,
    IPv6Interface,
    ip_address,
    ip_interface,
    ip_network,
)
from typing import Any

from kairos_core.host.netlink_events import Cache as Cache  # noqa: PLC0414 - part of this public module
from kairos_core.host.netlink_events import Monitor as Monitor  # noqa: PLC0414
from kairos_core.host.netlink_events import until_changed
from kairos_core.host.netlink_requests import (
    ADD,
    ADDRESS,
    CHANGE,
    DELETE,
    DUMP,
    GET,
    LINK,
    NEIGHBOR,
    REPLACE,
    ROUTE,
    RULE,
    Decoded,
    interface_names,
    parse,
    read_table,
    send_request,
    split,
)
from kairos_core.net.prefixes import Prefix
from kairos_core.system import IS_LINUX
from kairos_core.system.addresses import read_adapters

type Ip = IPv4Address | IPv6Address

PROTOCOL = 75
"""Marks the routes and rules that Kairos owns (`ip route show proto 75`). No other known software uses this number."""

SERVICE_PROTOCOL = 77
"""Marks the routes that let a machine without a default route reach Services. They lead to no real network."""

# Sources: linux/netlink.h, rtnetlink.h, if.h, if_addr.h and fib_rules.h.
MAIN_TABLE = 254
LOCAL_TABLE = 255
UNICAST = 1
LOCAL = 2
UNREACHABLE = 7
THROW = 9

_IFF_UP = 0x1
_IFF_LOOPBACK = 0x8
_IFF_POINTOPOINT = 0x10
_IFF_MULTICAST = 0x1000

_TEMPORARY = 0x01  # IFA_F_TEMPORARY
_UNUSABLE = 0x08 | 0x20 | 0x40  # IFA_F_*: duplicate, deprecated or tentative

_SCOPE_GLOBAL = 0
_SCOPE_LINK = 253
_SCOPE_HOST = 254
_SCOPE_ANY = 255  # RT_SCOPE_NOWHERE, with which a deletion matches every scope

_CLONED = 0x200  # RTM_F_CLONED
_LOOKUP = 1  # FR_ACT_TO_TBL
_UNSET = 2**32 - 1  # -1 in an unsigned attribute
_LOOKUP_TABLE = 0x1000  # RTM_F_LOOKUP_TABLE

_LINK_ATTRIBUTES = 32  # their offset in a reply: after struct nlmsghdr and struct ifinfomsg
_TYPE_MASK = 0x3FFF  # NLA_TYPE_MASK

# Source: linux/if_link.h.
_IFLA_MASTER = 10
_IFLA_LINKINFO = 18
_IFLA_INFO_KIND = 1

_AF_BRIDGE = 7  # the module socket has it only on Linux
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


@dataclass(frozen=True, slots=True)
class InterfaceAddress:
    """An IP address of a network interface, with its prefix length."""

    interface: str
    own: IPv4Interface | IPv6Interface
    _: KW_ONLY
    has_global_scope: bool = field(default=True, compare=False, repr=False)
    is_stable: bool = field(default=True, compare=False, repr=False)
    """False for a tentative, duplicate, deprecated or temporary (RFC 8981) address."""

    @property
    def is_lone(self) -> bool:
        """Whether this is a /32 or /128 address, such as the elastic IP that kube-vip adds."""
        return self.own.network.prefixlen == self.own.max_prefixlen


@dataclass(frozen=True, slots=True)
class Interface:
    """A network interface and its addresses. `flags` holds the IFF_* bits of netdevice(7)."""

    name: str
    _: KW_ONLY
    index: int
    flags: int
    mtu: int = 1500
    alias: str = ""
    addresses: tuple[InterfaceAddress, ...] = ()

    @property
    def is_up(self) -> bool:
        return bool(self.flags & _IFF_UP)

    @property
    def is_multicast(self) -> bool:
        """Whether multicast can reach several machines: False for loopback and point-to-point interfaces."""
        return self.flags & (_IFF_MULTICAST | _IFF_LOOPBACK | _IFF_POINTOPOINT) == _IFF_MULTICAST


@dataclass(frozen=True, slots=True)
class Route:
    """A route, or the first hop of a multipath route. `interface` is empty if the route has none."""

    interface: str
    destination: Prefix
    _: KW_ONLY
    gateway: Ip | None = None
    source: Ip | None = None
    metric: int = 0
    table: int = MAIN_TABLE
    protocol: int = PROTOCOL
    kind: int = UNICAST


@dataclass(frozen=True, slots=True)
class Rule:
    """A policy routing rule (ip-rule(8)): packets from `source` that match the other fields are routed by `table`."""

    priority: int
    source: Prefix
    _: KW_ONLY
    table: int | None = None
    mark: int | None = None
    input_interface: str | None = None
    suppress_prefix_length: int | None = None
    action: int = _LOOKUP
    """UNREACHABLE rejects the packets instead."""


@dataclass(frozen=True, slots=True)
class Neighbor:
    """An entry of the ARP or NDP table, or of a VXLAN interface's forwarding database."""

    interface: str
    ip: Ip
    mac: str


@until_changed
def interfaces() -> list[Interface]:
    """Return all network interfaces, ordered by index."""
    if not IS_LINUX:
        return list(_adapters())
    addresses: dict[str, list[InterfaceAddress]] = {}
    for address in _addresses():
        addresses.setdefault(address.interface, []).append(address)
    found = sorted(read_table(LINK, _interface, "IFLA_MTU IFLA_IFALIAS"), key=lambda each: each.index)
    return [replace(each, addresses=tuple(addresses.get(each.name, ()))) for each in found]


def find_interface(name: str) -> Interface | None:
    """Return the interface with this name, or None."""
    return next((each for each in interfaces() if each.name == name), None)


def interface_addresses() -> tuple[InterfaceAddress, ...]:
    """Return the addresses of all interfaces, IPv4 first. Returns nothing, instead of raising, if netlink fails."""
    try:
        if not IS_LINUX:
            return tuple(address for each in _adapters() for address in each.addresses)
        return _addresses()
    except OSError:
        return ()


@until_changed
def routes(table: int = MAIN_TABLE) -> list[Route]:
    """Return the IPv4 and IPv6 routes of a routing table."""
    return [route for route in all_routes() if route.table == table]


def default_routes(version: int) -> list[Route]:
    """Return the usable default routes for IP version 4 or 6, lowest metric first."""
    found = (each for each in routes() if each.kind == UNICAST and each.destination.prefixlen == 0)
    return sorted((each for each in found if each.destination.version == version), key=lambda each: each.metric)


@until_changed
def all_routes() -> list[Route]:
    """Return the IPv4 and IPv6 routes of all routing tables."""
    return read_table(
        ROUTE, _route, "RTA_DST RTA_OIF RTA_GATEWAY RTA_VIA RTA_MULTIPATH RTA_PREFSRC RTA_PRIORITY RTA_TABLE"
    )


def route_to(address: Ip) -> Route | None:
    """Return the route that the kernel chooses for an address, as `ip route get` does; None if there is none."""
    fields: dict[str, Any] = {
        "family": _FAMILIES[address.version],
        "dst_len": address.max_prefixlen,
        "flags": _LOOKUP_TABLE,
    }
    try:
        message = parse(ROUTE, send_request(ROUTE, GET, **fields, RTA_DST=str(address))[0])
    except OSError:  # also for a route of type unreachable, prohibit or blackhole
        return None
    message["flags"] &= ~_CLONED
    decoded = _route(message)
    return decoded[1](interface_names().get(decoded[0], "")) if decoded else None


@until_changed
def link_kinds() -> dict[str, tuple[str, str]]:
    """Return the kind of each interface ("bridge"; "" for hardware), and the name of its bridge or bond, if any."""
    names = interface_names()
    found = {}
    for reply in send_request(LINK, DUMP):  # pyroute2 needs milliseconds to decode the details of one bridge
        attributes = {number & _TYPE_MASK: data[4:] for number, data in split(reply[_LINK_ATTRIBUTES:], "=HH")}
        kind = dict(split(attributes.get(_IFLA_LINKINFO, b""), "=HH")).get(_IFLA_INFO_KIND, b"")[4:]
        (index,) = struct.unpack_from("=20xi", reply)
        (master,) = struct.unpack("=i", attributes.get(_IFLA_MASTER, bytes(4)))
        if index in names:
            found[names[index]] = kind.partition(b"\0")[0].decode(), names.get(master, "")
    return found


def neighbors(family: int, interface: str | None = None) -> list[Neighbor]:
    """Return the resolved neighbors for AF_INET or AF_INET6, or the forwarding database for AF_BRIDGE.

    With `interface`, the cost does not grow with the other interfaces, such as those of pods.
    """
    if interface is None:
        return read_table(NEIGHBOR, _neighbor, "NDA_DST NDA_LLADDR", family)
    key = "ifindex" if family == _AF_BRIDGE else "NDA_IFINDEX"
    found = read_table(NEIGHBOR, _neighbor, "NDA_DST NDA_LLADDR", family, {key: _index(interface)})
    return [each for each in found if each.interface == interface]  # Linux before 4.20 ignores the filter


def create_interface(name: str, kind: str) -> None:
    """Create a virtual interface of a kind such as `wireguard`."""
    send_request(LINK, ADD, IFLA_IFNAME=name, IFLA_LINKINFO={"attrs": [("IFLA_INFO_KIND", kind)]})


def configure_interface(
    name: str, *, mtu: int | None = None, alias: str | None = None, up: bool | None = None, index: int = 0
) -> None:
    """Change an interface; None leaves a setting unchanged. If `index` is given, rename that interface to `name`."""
    flags: dict[str, Any] = {} if up is None else {"flags": _IFF_UP * up, "change": _IFF_UP}
    new_name = None if dict(socket.if_nameindex()).get(index) == name else name  # older kernels rename only when down
    send_request(LINK, CHANGE, **flags, index=index, IFLA_IFNAME=new_name, IFLA_MTU=mtu, IFLA_IFALIAS=alias)


def delete_interface(name: str) -> None:
    """Delete an interface, and with it its addresses and routes."""
    send_request(LINK, DELETE, IFLA_IFNAME=name)


def add_address(interface: str, address: IPv4Interface | IPv6Interface) -> None:
    """Add an address to an interface, unless it is already there. The kernel adds the route to its subnet."""
    with suppress(FileExistsError):
        send_request(ADDRESS, ADD, **_address_fields(interface, address))


def delete_address(interface: str, address: IPv4Interface | IPv6Interface) -> None:
    """Remove an address from an interface."""
    send_request(ADDRESS, DELETE, **_address_fields(interface, address))


def add_route(route: Route, *, overwrite: bool = False) -> None:
    """Add a route. Unless `overwrite` is set, raise FileExistsError if a route has the same destination and metric."""
    is_on_link = route.interface and route.gateway is None and route.destination.prefixlen
    scope = _SCOPE_LINK if is_on_link else _SCOPE_GLOBAL
    source = route.source and str(route.source)
    scope = _SCOPE_HOST if route.kind == LOCAL else scope
    operation = REPLACE if overwrite else ADD
    send_request(ROUTE, operation, **_route_fields(route), type=route.kind, scope=scope, RTA_PREFSRC=source)


def delete_route(route: Route) -> None:
    """Delete a route, if it exists. The protocol must match, so routes of other software are safe."""
    with suppress(ProcessLookupError):  # ESRCH
        send_request(ROUTE, DELETE, **_route_fields(route), scope=_SCOPE_ANY)


def owned_routes(interface: str) -> dict[Prefix, Ip | None]:
    """Return the destination and source address of each main-table route that Kairos added for an interface."""
    return {r.destination: r.source for r in routes() if r.protocol == PROTOCOL and r.interface == interface}


def owned_rules() -> list[Rule]:
    """Return the routing rules that Kairos added. Returns nothing if the kernel has no policy routing."""
    attributes = "FRA_SRC FRA_PRIORITY FRA_PROTOCOL FRA_TABLE FRA_FWMARK FRA_IIFNAME FRA_SUPPRESS_PREFIXLEN"
    try:
        return read_table(RULE, _rule, attributes)
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.EAFNOSUPPORT):
            raise
        return []


def add_rule(rule: Rule) -> None:
    """Add a routing rule, unless it is already there."""
    with suppress(FileExistsError):
        send_request(RULE, ADD, **_rule_fields(rule))


def delete_rule(rule: Rule) -> None:
    """Delete the first matching routing rule that Kairos added, if there is such a rule.

    A field that is None matches any value, and so does a /0 source.
    """
    with suppress(FileNotFoundError):
        send_request(RULE, DELETE, **_rule_fields(rule))


@until_changed
def _addresses() -> tuple[InterfaceAddress, ...]:
    return tuple(read_table(ADDRESS, _address, "IFA_ADDRESS IFA_LOCAL"))


def _adapters() -> Iterator[Interface]:
    for (name, index), ips in sorted(read_adapters().items(), key=lambda item: item[0][1]):
        addresses = tuple(
            InterfaceAddress(name, ip, has_global_scope=not (ip.is_link_local or name == "lo")) for ip in ips
        )
        flags = _IFF_UP | (_IFF_LOOPBACK if name == "lo" else _IFF_MULTICAST)
        yield Interface(name, index=index, flags=flags, addresses=addresses)


def _interface(message: Any) -> Decoded[Interface]:
    index = message["index"]
    mtu = message.get_attr("IFLA_MTU")
    alias = message.get_attr("IFLA_IFALIAS", "")
    return index, partial(Interface, index=index, flags=message["flags"], mtu=mtu, alias=os.fsdecode(alias))


def _address(message: Any) -> Decoded[InterfaceAddress]:
    if message["family"] not in _FAMILIES.values():
        return None
    host = message.get_attr("IFA_LOCAL") or message.get_attr("IFA_ADDRESS")  # on point-to-point links they differ
    own = ip_interface((host, message["prefixlen"]))
    is_stable = not message["flags"] & (_UNUSABLE | _TEMPORARY * (own.version == 6))  # for IPv4 it means "secondary"
    is_global = message["scope"] == _SCOPE_GLOBAL
    return message["index"], partial(InterfaceAddress, own=own, has_global_scope=is_global, is_stable=is_stable)


def _route(message: Any) -> Decoded[Route]:
    if message["family"] not in _FAMILIES.values() or message["flags"] & _CLONED:  # cloned: a cached path MTU
        return None
    hop = (message.get_attr("RTA_MULTIPATH") or [message])[0]
    gateway = hop.get_attr("RTA_GATEWAY") or hop.get_attr("RTA_VIA", {"addr": None})["addr"]
    destination = message.get_attr("RTA_DST", bytes(4 if message["family"] == socket.AF_INET else 16))
    source = message.get_attr("RTA_PREFSRC")
    return message.get_attr("RTA_OIF", 0) if hop is message else hop["oif"], partial(
        Route,
        destination=ip_network((destination, message["dst_len"])),
        gateway=ip_address(gateway) if gateway else None,
        source=ip_address(source) if source else None,
        metric=message.get_attr("RTA_PRIORITY", 0),
        table=message.get_attr("RTA_TABLE"),
        protocol=message["proto"],
        kind=message["type"],
    )


def _rule(message: Any) -> Decoded[Rule]:
    protocol = message.get_attr("FRA_PROTOCOL", PROTOCOL)  # Linux reports it since 4.17
    if message["family"] not in _FAMILIES.values() or protocol != PROTOCOL:
        return None
    source = message.get_attr("FRA_SRC", bytes(4 if message["family"] == socket.AF_INET else 16))
    suppressed = message.get_attr("FRA_SUPPRESS_PREFIXLEN", _UNSET)
    rule = Rule(
        message.get_attr("FRA_PRIORITY", 0),
        ip_network((source, message["src_len"]), strict=False),
        table=message.get_attr("FRA_TABLE") or None,
        mark=message.get_attr("FRA_FWMARK"),
        input_interface=message.get_attr("FRA_IIFNAME"),
        suppress_prefix_length=None if suppressed == _UNSET else suppressed,
        action=message["action"],
    )
    return 0, lambda _: rule


def _neighbor(message: Any) -> Decoded[Neighbor]:
    ip = message.get_attr("NDA_DST")
    mac = message.get_attr("NDA_LLADDR")
    return (message["ifindex"], partial(Neighbor, ip=ip_address(ip), mac=mac)) if ip and mac else None


def _address_fields(interface: str, address: IPv4Interface | IPv6Interface) -> dict[str, Any]:
    return {
        "family": _FAMILIES[address.version],
        "prefixlen": address.network.prefixlen,
        "index": _index(interface),
        "IFA_LOCAL": str(address.ip),
        "IFA_ADDRESS": str(address.ip),
    }


def _route_fields(route: Route) -> dict[str, Any]:
    return {
        "family": _FAMILIES[route.destination.version],
        "dst_len": route.destination.prefixlen,
        "proto": route.protocol,
        "RTA_DST": str(route.destination.network_address),
        "RTA_OIF": _index(route.interface) if route.interface else None,
        "RTA_GATEWAY": route.gateway and str(route.gateway),
        "RTA_PRIORITY": route.metric or None,
        "RTA_TABLE": route.table,
    }


def _rule_fields(rule: Rule) -> dict[str, Any]:
    return {
        "family": _FAMILIES[rule.source.version],
        "src_len": rule.source.prefixlen,
        "action": rule.action,
        "FRA_SRC": str(rule.source.network_address) if rule.source.prefixlen else None,
        "FRA_PRIORITY": rule.priority,
        "FRA_PROTOCOL": PROTOCOL,
        "FRA_TABLE": rule.table,
        "FRA_FWMARK": rule.mark,
        "FRA_IIFNAME": rule.input_interface,
        "FRA_SUPPRESS_PREFIXLEN": rule.suppress_prefix_length,
    }


def _index(interface: str) -> int:
    try:
        return socket.if_nametoindex(interface)
    except OSError:  # Python raises it without an errno
        raise OSError(errno.ENODEV, os.strerror(errno.ENODEV), interface) from None
