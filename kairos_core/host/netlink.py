"""Reads and changes the kernel's network interfaces, addresses, routes and routing rules (rtnetlink(7)).

Each call opens its own socket, so it acts on the network namespace of the calling thread and never returns stale data.
Calls are short enough to make from the event loop, and raise OSError if the kernel rejects the request. On macOS and
Windows, only the interfaces and their addresses can be read.

pyroute2 encodes and decodes the messages, and is imported on first use. Its `IPRoute` is not used: it runs its own
event loop, which fails inside the agent's.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import cache, partial
from importlib import import_module
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv6Address,
    IPv6Interface,
    ip_address,
    ip_interface,
    ip_network,
)
from typing import Any, TypeAlias, TypeVar

from kairos_core.host.netlink_events import Cache as Cache  # noqa: PLC0414 - part of this public module
from kairos_core.host.netlink_events import Monitor as Monitor  # noqa: PLC0414
from kairos_core.net.prefixes import Prefix
from kairos_core.system import IS_LINUX
from kairos_core.system.addresses import netlink_socket, read_adapters

Ip: TypeAlias = IPv4Address | IPv6Address
_T = TypeVar("_T")

PROTOCOL = 75
"""Marks the routes and rules that Kairos owns (`ip route show proto 75`). No other known software uses this number."""

# Sources: linux/netlink.h, rtnetlink.h, if.h, if_addr.h and fib_rules.h.
MAIN_TABLE = 254
LOCAL_TABLE = 255
UNICAST = 1
LOCAL = 2
UNREACHABLE = 7
THROW = 9

# RTM_NEW*: the types of messages.
_LINK = 16
_ADDRESS = 20
_ROUTE = 24
_NEIGHBOR = 28
_RULE = 32

_MESSAGES = {_LINK: "ifinfmsg", _ADDRESS: "ifaddrmsg", _ROUTE: "rtmsg", _NEIGHBOR: "ndmsg", _RULE: "fibmsg"}

# Each operation is an offset from RTM_NEW*, and the NLM_F_* flags.
_ADD = (0, 0x605)
_REPLACE = (0, 0x505)
_CHANGE = (0, 0x005)
_DELETE = (1, 0x005)
_GET = (2, 0x005)
_DUMP = (2, 0x301)

_ERROR = 2  # NLMSG_ERROR
_DONE = 3  # NLMSG_DONE
_INTERRUPTED = 0x10  # NLM_F_DUMP_INTR
_HEADER_SIZE = 16  # of struct nlmsghdr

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


def interfaces() -> list[Interface]:
    """Return all network interfaces, ordered by index."""
    if not IS_LINUX:
        return list(_adapters())
    addresses: dict[str, list[InterfaceAddress]] = {}
    for address in _read(_ADDRESS, _address, "IFA_ADDRESS IFA_LOCAL"):
        addresses.setdefault(address.interface, []).append(address)
    found = sorted(_read(_LINK, _interface, "IFLA_MTU IFLA_IFALIAS"), key=lambda each: each.index)
    return [replace(each, addresses=tuple(addresses.get(each.name, ()))) for each in found]


def find_interface(name: str) -> Interface | None:
    """Return the interface with this name, or None."""
    return next((each for each in interfaces() if each.name == name), None)


def interface_addresses() -> tuple[InterfaceAddress, ...]:
    """Return the addresses of all interfaces, IPv4 first. Returns nothing, instead of raising, if netlink fails."""
    try:
        if not IS_LINUX:
            return tuple(address for each in _adapters() for address in each.addresses)
        return tuple(_read(_ADDRESS, _address, "IFA_ADDRESS IFA_LOCAL"))
    except OSError:
        return ()


def routes(table: int = MAIN_TABLE) -> list[Route]:
    """Return the IPv4 and IPv6 routes of a routing table."""
    return [route for route in all_routes() if route.table == table]


def default_routes(version: int) -> list[Route]:
    """Return the usable default routes for IP version 4 or 6, lowest metric first."""
    found = (each for each in routes() if each.kind == UNICAST and each.destination.prefixlen == 0)
    return sorted((each for each in found if each.destination.version == version), key=lambda each: each.metric)


def all_routes() -> list[Route]:
    """Return the IPv4 and IPv6 routes of all routing tables."""
    return _read(_ROUTE, _route, "RTA_DST RTA_OIF RTA_GATEWAY RTA_VIA RTA_MULTIPATH RTA_PREFSRC RTA_PRIORITY RTA_TABLE")


def route_to(address: Ip) -> Route | None:
    """Return the route that the kernel chooses for an address, as `ip route get` does; None if there is none."""
    fields = {"family": _FAMILIES[address.version], "dst_len": address.max_prefixlen, "flags": _LOOKUP_TABLE}
    try:
        message = _message_class(_ROUTE)(_request(_ROUTE, _GET, **fields, RTA_DST=str(address))[0])
    except OSError:  # also for a route of type unreachable, prohibit or blackhole
        return None
    message.decode()
    message["flags"] &= ~_CLONED
    decoded = _route(message)
    return decoded[1](dict(socket.if_nameindex()).get(decoded[0], "")) if decoded else None


def link_kinds() -> dict[str, tuple[str, str]]:
    """Return the kind of each interface ("bridge"; "" for hardware), and the name of its bridge or bond, if any."""
    names = dict(socket.if_nameindex())
    found = {}
    for reply in _request(_LINK, _DUMP):  # pyroute2 needs milliseconds to decode the details of one bridge
        attributes = {number & _TYPE_MASK: data[4:] for number, data in _split(reply[_LINK_ATTRIBUTES:], "=HH")}
        kind = dict(_split(attributes.get(_IFLA_LINKINFO, b""), "=HH")).get(_IFLA_INFO_KIND, b"")[4:]
        (index,) = struct.unpack_from("=20xi", reply)
        (master,) = struct.unpack("=i", attributes.get(_IFLA_MASTER, bytes(4)))
        if index in names:
            found[names[index]] = kind.partition(b"\0")[0].decode(), names.get(master, "")
    return found


def neighbors(family: int) -> list[Neighbor]:
    """Return the resolved neighbors for AF_INET or AF_INET6, or the forwarding database for AF_BRIDGE."""
    return _read(_NEIGHBOR, _neighbor, "NDA_DST NDA_LLADDR", family)


def create_interface(name: str, kind: str) -> None:
    """Create a virtual interface of a kind such as `wireguard`."""
    _request(_LINK, _ADD, IFLA_IFNAME=name, IFLA_LINKINFO={"attrs": [("IFLA_INFO_KIND", kind)]})


def configure_interface(
    name: str, *, mtu: int | None = None, alias: str | None = None, up: bool | None = None, index: int = 0
) -> None:
    """Change an interface; None leaves a setting unchanged. If `index` is given, rename that interface to `name`."""
    flags = {} if up is None else {"flags": _IFF_UP * up, "change": _IFF_UP}
    new_name = None if dict(socket.if_nameindex()).get(index) == name else name  # older kernels rename only when down
    _request(_LINK, _CHANGE, **flags, index=index, IFLA_IFNAME=new_name, IFLA_MTU=mtu, IFLA_IFALIAS=alias)


def delete_interface(name: str) -> None:
    """Delete an interface, and with it its addresses and routes."""
    _request(_LINK, _DELETE, IFLA_IFNAME=name)


def add_address(interface: str, address: IPv4Interface | IPv6Interface) -> None:
    """Add an address to an interface, unless it is already there. The kernel adds the route to its subnet."""
    with suppress(FileExistsError):
        _request(_ADDRESS, _ADD, **_address_fields(interface, address))


def delete_address(interface: str, address: IPv4Interface | IPv6Interface) -> None:
    """Remove an address from an interface."""
    _request(_ADDRESS, _DELETE, **_address_fields(interface, address))


def add_route(route: Route, *, overwrite: bool = False) -> None:
    """Add a route. Unless `overwrite` is set, raise FileExistsError if a route has the same destination and metric."""
    is_on_link = route.interface and route.gateway is None and route.destination.prefixlen
    scope = _SCOPE_LINK if is_on_link else _SCOPE_GLOBAL
    source = route.source and str(route.source)
    scope = _SCOPE_HOST if route.kind == LOCAL else scope
    operation = _REPLACE if overwrite else _ADD
    _request(_ROUTE, operation, **_route_fields(route), type=route.kind, scope=scope, RTA_PREFSRC=source)


def delete_route(route: Route) -> None:
    """Delete a route, if it exists. The protocol must match, so routes of other software are safe."""
    with suppress(ProcessLookupError):  # ESRCH
        _request(_ROUTE, _DELETE, **_route_fields(route), scope=_SCOPE_ANY)


def owned_routes(interface: str) -> dict[Prefix, Ip | None]:
    """Return the destination and source address of each main-table route that Kairos added for an interface."""
    return {r.destination: r.source for r in routes() if r.protocol == PROTOCOL and r.interface == interface}


def owned_rules() -> list[Rule]:
    """Return the routing rules that Kairos added. Returns nothing if the kernel has no policy routing."""
    attributes = "FRA_SRC FRA_PRIORITY FRA_PROTOCOL FRA_TABLE FRA_FWMARK FRA_IIFNAME FRA_SUPPRESS_PREFIXLEN"
    try:
        return _read(_RULE, _rule, attributes)
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.EAFNOSUPPORT):
            raise
        return []


def add_rule(rule: Rule) -> None:
    """Add a routing rule, unless it is already there."""
    with suppress(FileExistsError):
        _request(_RULE, _ADD, **_rule_fields(rule))


def delete_rule(rule: Rule) -> None:
    """Delete the first matching routing rule that Kairos added, if there is such a rule.

    A field that is None matches any value, and so does a /0 source.
    """
    with suppress(FileNotFoundError):
        _request(_RULE, _DELETE, **_rule_fields(rule))


def _adapters() -> Iterator[Interface]:
    for (name, index), ips in sorted(read_adapters().items(), key=lambda item: item[0][1]):
        addresses = tuple(
            InterfaceAddress(name, ip, has_global_scope=not (ip.is_link_local or name == "lo")) for ip in ips
        )
        flags = _IFF_UP | (_IFF_LOOPBACK if name == "lo" else _IFF_MULTICAST)
        yield Interface(name, index=index, flags=flags, addresses=addresses)


# A decoder returns the interface index, and a function that builds the value from the interface name. Names are
# resolved on every read, so a cached result stays valid when an interface is renamed.
_Decoded: TypeAlias = tuple[int, Callable[[str], _T]] | None


def _interface(message: Any) -> _Decoded[Interface]:
    index = message["index"]
    mtu = message.get_attr("IFLA_MTU")
    alias = message.get_attr("IFLA_IFALIAS", "")
    return index, partial(Interface, index=index, flags=message["flags"], mtu=mtu, alias=os.fsdecode(alias))


def _address(message: Any) -> _Decoded[InterfaceAddress]:
    if message["family"] not in _FAMILIES.values():
        return None
    host = message.get_attr("IFA_LOCAL") or message.get_attr("IFA_ADDRESS")  # on point-to-point links they differ
    own = ip_interface((host, message["prefixlen"]))
    is_stable = not message["flags"] & (_UNUSABLE | _TEMPORARY * (own.version == 6))  # for IPv4 it means "secondary"
    is_global = message["scope"] == _SCOPE_GLOBAL
    return message["index"], partial(InterfaceAddress, own=own, has_global_scope=is_global, is_stable=is_stable)


def _route(message: Any) -> _Decoded[Route]:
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


def _rule(message: Any) -> _Decoded[Rule]:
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


def _neighbor(message: Any) -> _Decoded[Neighbor]:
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


_last_read: dict[tuple[int, int], dict[bytes, _Decoded[Any]]] = {}


def _read(kind: int, decode: Callable[[Any], _Decoded[_T]], attributes: str, family: int = 0) -> list[_T]:
    """Dump a kernel table. Decoding is slow, so only entries that differ from those of the last read are decoded."""
    for _ in range(5):
        replies = _request(kind, _DUMP, family=family)
        if not any(struct.unpack_from("=6xH", reply)[0] & _INTERRUPTED for reply in replies):
            break  # otherwise the table changed during the dump, and entries may be missing
    names = {0: "", **dict(socket.if_nameindex())}
    last = _last_read.get((kind, family), {})
    current: dict[bytes, _Decoded[_T]] = {}
    for reply in replies:
        entry = _trim(reply, *_layout(kind, attributes))
        if entry in last:
            current[entry] = last[entry]
        else:
            message = _message_class(kind)(entry)
            message.decode()
            current[entry] = decode(message)
    _last_read[kind, family] = current
    return [build(names[index]) for index, build in filter(None, current.values()) if index in names]


def _trim(reply: bytes, start: int, wanted: frozenset[int]) -> bytes:
    """Strip a netlink message down to the wanted attributes. The others are counters and timers that always change."""
    kept = (each for number, each in _split(reply[start:], "=HH") if number in wanted)
    body = reply[_HEADER_SIZE:start] + b"".join(kept)
    return struct.pack("=I12x", _HEADER_SIZE + len(body)) + body


@cache
def _layout(kind: int, attributes: str) -> tuple[int, frozenset[int]]:
    """Return the offset of a message's first attribute, and the type numbers of the named attributes."""
    message = _message_class(kind)
    start = _HEADER_SIZE + struct.calcsize("=" + "".join(code for _, code in message.fields))
    # An entry is (number, name, type), or (name, type) if its position is its number.
    entries = (each if isinstance(each[0], int) else (at, *each) for at, each in enumerate(message.nla_map))
    return start, frozenset(number for number, name, *_ in entries if name in attributes.split())


@cache
def _message_class(kind: int) -> Any:
    return getattr(import_module(f"pyroute2.netlink.rtnl.{_MESSAGES[kind]}"), _MESSAGES[kind])


def _request(kind: int, operation: tuple[int, int], **values: Any) -> list[bytes]:
    """Send a netlink request, and return the replies.

    Upper-case keyword arguments set netlink attributes, and are skipped if None. The others set message fields.
    """
    with netlink_socket(socket.SOCK_RAW) as kernel:
        message = _message_class(kind)()
        message["header"].update(type=kind + operation[0], flags=operation[1])
        message.update({key: value for key, value in values.items() if key.islower()})
        message["attrs"] = [(key, value) for key, value in values.items() if key.isupper() and value is not None]
        message.encode()
        kernel.send(message.data)
        replies: list[bytes] = []
        while True:
            for number, reply in _split(kernel.recv(1 << 16), "=IH"):
                if number in (_ERROR, _DONE):
                    if code := -struct.unpack_from("=i", reply, _HEADER_SIZE)[0]:
                        raise OSError(code, os.strerror(code))
                    return replies
                replies.append(reply)


def _split(data: bytes, header: str) -> Iterator[tuple[int, bytes]]:
    """Yield the type and bytes of each message or attribute. `header` is the struct format of its length and type."""
    start = 0
    while start < len(data):
        length, number = struct.unpack_from(header, data, start)
        end = start + (length + 3 & ~3)
        yield number, data[start:end]
        start = end
