"""Reads and changes interfaces, addresses and routes by rtnetlink. `links` is an IPRoute of pyroute2."""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Iterator
from ipaddress import IPv4Address, IPv4Interface, IPv6Interface, ip_address, ip_interface, ip_network
from typing import Any

from pyroute2.netlink.exceptions import NetlinkError

from kairos_core import Prefix
from kairos_core.overlay.topology import Ip

ROUTE_PROTOCOL = 75
"""The protocol number that marks Kairos' routes (`ip route show proto 75`), as those of the network `vpn`."""
_FAMILIES = {4: 2, 6: 10}  # AF_INET, AF_INET6
_MAIN_TABLE, _SCOPE_LINK = 254, 253


def reason_of(error: NetlinkError) -> str:
    """Return the kernel's reason in words."""
    return os.strerror(error.code) if error.code else str(error)


def find_link(links: Any, name: str) -> Any | None:
    """Return the interface of this name; None when there is none."""
    try:
        (link,) = links.link("get", ifname=name)
    except NetlinkError as error:
        if error.code == errno.ENODEV:
            return None
        raise
    return link


def remove_owned(links: Any, owner: str, keep: str = "") -> None:
    """Delete the interfaces that have this alias, but for one name."""
    for link in links.get_links():
        if link.get_attr("IFLA_IFALIAS") == owner and link.get_attr("IFLA_IFNAME") != keep:
            links.link("del", index=link["index"])


def set_addresses(links: Any, index: int, wanted: Collection[IPv4Interface | IPv6Interface]) -> None:
    """Give the interface the wanted global addresses, and no others: the agent before may have leased another one."""
    present = {}
    for message in links.get_addr(index=index):
        own = message.get_attr("IFA_LOCAL") or message.get_attr("IFA_ADDRESS")
        present[ip_interface(f"{own}/{message['prefixlen']}")] = message
    for address in present.keys() - set(wanted):
        if not address.is_link_local:  # a routing daemon may need one
            links.addr("del", index=index, address=str(address.ip), prefixlen=address.network.prefixlen)
    for address in wanted:
        if address not in present:
            links.addr("add", index=index, address=str(address.ip), prefixlen=address.network.prefixlen)


def routes_of(links: Any, index: int) -> Iterator[tuple[Prefix, Ip | None]]:
    """Yield Kairos' routes through an interface, each with its source address."""
    for family in _FAMILIES.values():
        for route in links.get_routes(family=family, table=_MAIN_TABLE):
            destination = route.get_attr("RTA_DST")  # the default route, which has none, is the operator's
            if route["proto"] == ROUTE_PROTOCOL and route.get_attr("RTA_OIF") == index and destination:
                source = route.get_attr("RTA_PREFSRC")
                yield ip_network(f"{destination}/{route['dst_len']}"), ip_address(source) if source else None


def gateways_of(links: Any, index: int) -> Iterator[tuple[Prefix, IPv4Address]]:
    """Yield the IPv4 routes through an interface that have a gateway, each with that gateway."""
    for route in links.get_routes(family=_FAMILIES[4], table=_MAIN_TABLE, oif=index):
        destination, gateway = route.get_attr("RTA_DST"), route.get_attr("RTA_GATEWAY")
        if destination and gateway:
            yield ip_network(f"{destination}/{route['dst_len']}"), IPv4Address(gateway)


def change_route(links: Any, command: str, prefix: Prefix, index: int, source: Ip | None = None) -> str:
    """Add, replace or delete a route; return why that failed, or the empty text."""
    fields = {"family": _FAMILIES[prefix.version]} | ({"prefsrc": str(source)} if source else {})
    try:
        links.route(command, dst=str(prefix), oif=index, proto=ROUTE_PROTOCOL, scope=_SCOPE_LINK, **fields)
    except NetlinkError as error:
        if error.code == errno.EINVAL and source is not None:  # the address is gone, or not usable yet
            return change_route(links, command, prefix, index)
        return "this machine has another route there" if error.code == errno.EEXIST else reason_of(error)
    return ""
