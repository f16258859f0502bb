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

from kairos_core.model import Address
from kairos_sdk.host.connections import close_from
from kairos_sdk.host.linux import enter_network
from kairos_sdk.host.netfilter import NESTED, attribute, dump, read_attributes

logger = logging.getLogger(__name__)

NAMESPACES = Path("/run/netns")
"""containerd and CRI-O mount the network namespace of each pod here."""

_OWN_NAMESPACE = Path("/proc/thread-self/ns/net")

_GET_CONNECTIONS = 0x101  # NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_GET

# The attributes of a connection: CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS and CTA_FILTER.
_ORIGINAL = 1
_REPLY = 2
_STATUS = 3
_FILTER = 25

_ANSWERED_AND_REDIRECTED = 1 << 1 | 1 << 5  # IPS_SEEN_REPLY, IPS_DST_NAT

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
_PROTOCOLS = {_TCP: "tcp", bytes([socket.IPPROTO_UDP]): "udp", bytes([132]): "sctp"}


class Flow(NamedTuple):
    """One direction of a connection."""

    source: Address
    destination: Address


def find_redirected(server: Address) -> list[Flow]:
    """Return the connections that this machine has redirected to a server, as their clients see them.

    The list is empty for a host name, without CAP_NET_ADMIN, or without connection tracking. The call blocks.
    """
    try:
        host = ip_address(server.host)
        family = socket.AF_INET if host.version == 4 else socket.AF_INET6
        answers = dump(_GET_CONNECTIONS, family, _replies_from(server.port))
        # Before Linux 5.8, the kernel ignores the filter and lists all connections.
        entries = [read_attributes(each) for each in answers if host.packed in each]
    except (OSError, ValueError) as error:
        logger.debug("cannot list the connections of pods to %s: %s", server, error)
        return []
    return list(_redirected(entries, Address(str(host), server.port)))


def answered_connections() -> Iterator[tuple[str, Flow, Address]]:
    """Yield the connections that this machine has redirected to a server that answered. Blocks. Raises OSError.

    Each has its protocol, the flow as its client sees it, and the server. A closed one stays for up to two minutes.
    """
    for entry in map(read_attributes, dump(_GET_CONNECTIONS, socket.AF_UNSPEC)):
        if int.from_bytes(entry[_STATUS]) & _ANSWERED_AND_REDIRECTED != _ANSWERED_AND_REDIRECTED:
            continue
        original = _read_flow(entry[_ORIGINAL], _PROTOCOLS)
        reply = _read_flow(entry[_REPLY], _PROTOCOLS)
        if original and reply:
            ports = read_attributes(read_attributes(entry[_ORIGINAL])[_PORTS])
            yield _PROTOCOLS[ports[_PROTOCOL]], original, reply.source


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


def _read_flow(data: bytes, protocols: Collection[bytes] = (_TCP,)) -> Flow | None:
    parts = read_attributes(data)
    hosts = read_attributes(parts[_HOSTS])
    ports = read_attributes(parts[_PORTS])
    if ports[_PROTOCOL] not in protocols:
        return None

    def address(host_kinds: tuple[int, int], port_kind: int) -> Address:
        packed = next(hosts[kind] for kind in host_kinds if kind in hosts)
        return Address(str(ip_address(packed)), int.from_bytes(ports[port_kind]))

    return Flow(address(_SOURCE_HOST, _SOURCE_PORT), address(_DESTINATION_HOST, _DESTINATION_PORT))


def _replies_from(port: int) -> bytes:
    """Return a filter for the kernel. A busy node tracks far too many connections to read them all every second."""
    ports = attribute(_PROTOCOL, _TCP) + attribute(_SOURCE_PORT, port.to_bytes(2))
    flags = attribute(_REPLY_FLAGS, struct.pack("=I", _BY_PROTOCOL_AND_SOURCE_PORT))
    return attribute(_REPLY | NESTED, attribute(_PORTS | NESTED, ports)) + attribute(_FILTER | NESTED, flags)
