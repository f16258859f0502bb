"""Closes the TCP connections that a Kubernetes Service has led to one server, also those of pods.

A pod's socket is in another network namespace, and knows only the Service's address. The node's connection tracking
knows the server. Source: linux/netfilter/nfnetlink_conntrack.h; network_namespaces(7).
"""

from __future__ import annotations

import logging
import socket
import struct
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from kairos_core.host.netlink_requests import split
from kairos_core.model import Address
from kairos_sdk.host.connections import DUMP, close_from, exchange
from kairos_sdk.host.linux import enter_network

logger = logging.getLogger(__name__)

NAMESPACES = Path("/run/netns")
"""containerd and CRI-O mount the network namespace of each pod here."""

_OWN_NAMESPACE = Path("/proc/thread-self/ns/net")

_NETLINK_NETFILTER = 12
_GET_CONNECTIONS = 0x101  # NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_GET
_FAMILY = struct.Struct("=B3x")  # nfgenmsg
_NESTED = 0x8000

# The attributes of a connection: CTA_TUPLE_ORIG, CTA_TUPLE_REPLY and CTA_FILTER.
_ORIGINAL = 1
_REPLY = 2
_FILTER = 25

# The attributes of a tuple: CTA_TUPLE_*, CTA_IP_* for IPv4 and IPv6, and CTA_PROTO_*.
_HOSTS = 1
_PORTS = 2
_SOURCE_HOST = (1, 3)
_DESTINATION_HOST = (2, 4)
_PROTOCOL = 1
_SOURCE_PORT = 2
_DESTINATION_PORT = 3

# CTA_FILTER_REPLY_FLAGS, and its bits in net/netfilter/nf_internals.h.
_REPLY_FLAGS = 2
_BY_PROTOCOL_AND_SOURCE_PORT = 1 << 3 | 1 << 4

_TCP = bytes([socket.IPPROTO_TCP])


class Flow(NamedTuple):
    """One direction of a TCP connection."""

    source: Address
    destination: Address


def find_redirected(server: Address) -> list[Flow]:
    """Return the connections that this machine has redirected to a server, as their clients see them.

    The list is empty for a host name, without CAP_NET_ADMIN, or without connection tracking. The call blocks.
    """
    try:
        host = ip_address(server.host)
        family = socket.AF_INET if host.version == 4 else socket.AF_INET6
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as kernel:
            answers = exchange(kernel, _GET_CONNECTIONS, DUMP, _FAMILY.pack(family) + _replies_from(server.port))
            # Before Linux 5.8, the kernel ignores the filter and lists all connections.
            entries = [_attributes(each[_FAMILY.size :]) for each in answers if host.packed in each]
    except (OSError, ValueError) as error:
        logger.debug("cannot list the connections of pods to %s: %s", server, error)
        return []
    return list(_redirected(entries, Address(str(host), server.port)))


def close_flows(flows: Collection[Flow]) -> int:
    """Close the clients' sockets, on this machine and in its pods. Return how many were closed. The call blocks."""
    if not flows:
        return 0
    namespaces = [_OWN_NAMESPACE]
    with suppress(OSError):
        namespaces += sorted(NAMESPACES.iterdir())
    with ThreadPoolExecutor(1) as thread:  # it stays in the last namespace, so it must do no other work
        return sum(thread.map(lambda namespace: _close_in(namespace, flows), namespaces))


def _close_in(namespace: Path, flows: Collection[Flow]) -> int:
    try:
        with namespace.open("rb") as file:
            enter_network(file.fileno())
    except OSError as error:  # as when the pod has just ended
        logger.debug("cannot enter the network namespace %s: %s", namespace, error)
        return 0
    closed = 0
    for destination in {each.destination for each in flows}:
        closed += close_from({each.source for each in flows if each.destination == destination}, destination)
    return closed


def _redirected(entries: list[dict[int, bytes]], server: Address) -> Iterator[Flow]:
    for entry in entries:
        original = _read_flow(entry[_ORIGINAL])
        reply = _read_flow(entry[_REPLY])
        if original and reply and reply.source == server and original.destination != server:
            yield original


def _read_flow(data: bytes) -> Flow | None:
    parts = _attributes(data)
    hosts = _attributes(parts[_HOSTS])
    ports = _attributes(parts[_PORTS])
    if ports[_PROTOCOL] != _TCP:
        return None

    def address(host_kinds: tuple[int, int], port_kind: int) -> Address:
        packed = next(hosts[kind] for kind in host_kinds if kind in hosts)
        return Address(str(ip_address(packed)), int.from_bytes(ports[port_kind]))

    return Flow(address(_SOURCE_HOST, _SOURCE_PORT), address(_DESTINATION_HOST, _DESTINATION_PORT))


def _replies_from(port: int) -> bytes:
    """Return a filter for the kernel. A busy node tracks far too many connections to read them all every second."""
    ports = _attribute(_PROTOCOL, _TCP) + _attribute(_SOURCE_PORT, port.to_bytes(2))
    flags = _attribute(_REPLY_FLAGS, struct.pack("=I", _BY_PROTOCOL_AND_SOURCE_PORT))
    return _attribute(_REPLY | _NESTED, _attribute(_PORTS | _NESTED, ports)) + _attribute(_FILTER | _NESTED, flags)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def _attributes(data: bytes) -> dict[int, bytes]:
    return {kind & ~_NESTED: each[4 : struct.unpack_from("=H", each)[0]] for kind, each in split(data, "=HH")}
