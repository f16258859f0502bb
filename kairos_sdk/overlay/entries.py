"""Parses the entry that each node publishes in the ledger topic `vpn`.

    {"key": X25519 public key, "port": UDP port, "address": "10.1.0.7", "hosts": ["192.0.2.7"], "records": 2,
     "ipv6": true, "routes": ["192.168.5.0/24"], "seen": ["203.0.113.5:40012"],
     "pods": {"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]}}

The node signs its entry, so the key is bound to its identity.

A peer with `records` gets Kairos' own format, and any other plain WireGuard. Peers take a node's VPN address from its
lease, and not from this entry. `seen` has its external endpoints, if it is behind NAT. `routes` needs the peer's
`accept_routes`, but `pods` does not.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from kairos_core.model import Address
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.pods import NO_PODS, PodPrefixes, parse_pod_prefixes

VPN_TOPIC = "vpn"
RECORD_VERSION = 2
"""The version of net_vpn's record format. A peer that publishes another version, or none, gets plain WireGuard."""
KEY_SIZE = 32

MAX_ENTRY_HOSTS = 8
"""Items read from the field `hosts`. It limits the hosts to which one entry can make this node send."""

MAX_ENTRY_SEEN = 2
"""Items read from the field `seen`, for the same reason."""


@dataclass(frozen=True, slots=True)
class VpnEntry:
    """A node's validated `vpn` ledger entry. Without a port, the node is unreachable, but its VPN key is known."""

    key: bytes
    port: int | None
    hosts: tuple[str, ...]
    records: bool = False
    has_ipv6: bool = False
    routes: tuple[str, ...] = ()
    seen: tuple[Address, ...] = ()
    pods: PodPrefixes = NO_PODS


def parse_entry(value: Mapping[str, Any]) -> VpnEntry | None:
    """Parse a node's `vpn` entry; return None if it is malformed. Unknown fields are ignored."""
    key = value.get("key")
    port = value.get("port")
    hosts = value.get("hosts", ())
    if not isinstance(key, bytes) or len(key) != KEY_SIZE:
        return None
    if port is not None and (type(port) is not int or not 0 < port < 65536):
        return None
    if not isinstance(hosts, list | tuple) or not all(isinstance(host, str) for host in hosts):
        return None
    routes = value.get("routes", ())
    if not isinstance(routes, list | tuple) or not all(isinstance(route, str) for route in routes):
        return None
    pods = parse_pod_prefixes(value.get("pods", {}))
    if pods is None:
        return None
    return VpnEntry(
        key,
        port,
        tuple(hosts[:MAX_ENTRY_HOSTS]),
        records=value.get("records") == RECORD_VERSION,
        has_ipv6=value.get("ipv6") is True,
        routes=tuple(routes[:MAX_ROUTES]),
        seen=tuple(_parse_seen(value.get("seen", ()))),
        pods=pods,
    )


def read_ip_versions(value: Mapping[str, Any]) -> tuple[frozenset[int], tuple[str, ...]]:
    """Return the IP versions in which the node of a `vpn` entry reaches other sites, and its addresses. Never raises.

    Without the field `ip_versions`, they are the versions of its addresses.
    """
    listed = value.get("hosts")
    listed = listed[:MAX_ENTRY_HOSTS] if isinstance(listed, list | tuple) else ()
    hosts = tuple(host for host in listed if isinstance(host, str))
    stated = value.get("ip_versions")
    if isinstance(stated, list | tuple):
        return frozenset(version for version in (4, 6) if version in stated[:2]), hosts
    return versions_of(hosts), hosts


def versions_of(hosts: Iterable[str]) -> frozenset[int]:
    """Return the IP versions of those hosts that are IP addresses."""
    versions = set()
    for host in hosts:
        with suppress(ValueError):
            versions.add(ip_address(host).version)
    return frozenset(versions)


def _parse_seen(texts: Any) -> Iterator[Address]:
    """Parse a node's external endpoints (the field `seen`), and skip the invalid ones."""
    for text in texts[:MAX_ENTRY_SEEN] if isinstance(texts, list | tuple) else ():
        with suppress(ValueError):
            if isinstance(text, str):
                yield Address.parse(text)
