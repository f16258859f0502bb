"""Parses and writes a node's ledger entry of the topic `vpn`, by which all nodes of the VPN know each other. Pure.

    {"key": X25519 public key, "port": UDP port, "address": "10.1.0.7", "hosts": ["192.0.2.7"], "ipv6": true,
     "routes": ["192.168.5.0/24"], "seen": ["203.0.113.5:40012"],
     "pods": {"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]}}

The node signs its entry, so the key is bound to its identity. Without a port the node is not reachable now, but keeps
its key. An entry without `records` asks for WireGuard's own packets, the only ones that the kernel can open.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Any

from kairos_core import MAX_ROUTES, Address
from kairos_net_wireguard.prefixes import Prefix

VPN_TOPIC = "vpn"
KEY_SIZE = 32
MAX_HOSTS = 8
"""Addresses read from the field `hosts` of one entry. Raising it lets one entry send us to more strange hosts."""
MAX_SEEN = 2
"""Endpoints read from the field `seen` of one entry. Raising it does the same."""
MAX_PODS = 4
"""Pod networks read from one entry: Kubernetes gives a node one for IPv4 and one for IPv6."""


@dataclass(frozen=True, slots=True)
class VpnEntry:
    """A node's entry, checked. `routes` are networks behind the node, `pods` the networks of its pods."""

    key: bytes
    port: int | None = None
    hosts: tuple[str, ...] = ()
    seen: tuple[Address, ...] = ()
    has_ipv6: bool = False
    routes: tuple[Prefix, ...] = ()
    pods: tuple[Prefix, ...] = ()


def parse_entry(value: Mapping[str, Any]) -> VpnEntry | None:
    """Parse a node's entry; None when it is malformed. Fields of later versions, and texts that say nothing, are
    ignored."""
    key, port, pods = value.get("key"), value.get("port"), value.get("pods", {})
    if not isinstance(key, bytes) or len(key) != KEY_SIZE:
        return None
    if port is not None and (type(port) is not int or not 0 < port < 65536):
        return None
    texts = [value.get(name, ()) for name in ("hosts", "seen", "routes")]
    texts.append(pods.get("own", ()) if isinstance(pods, Mapping) else None)
    if not all(isinstance(each, list | tuple) and all(isinstance(text, str) for text in each) for each in texts):
        return None
    hosts, seen, routes, own = texts
    return VpnEntry(
        key,
        port,
        tuple(hosts[:MAX_HOSTS]),
        tuple(_endpoints(seen[:MAX_SEEN])),
        has_ipv6=value.get("ipv6") is True,
        routes=tuple(read_prefixes(routes[:MAX_ROUTES])),
        pods=tuple(read_prefixes(own[:MAX_PODS])),
    )


def read_prefixes(texts: tuple[str, ...] | list[str]) -> Iterator[Prefix]:
    """Yield a prefix for each text that is a network; skip the others."""
    for text in texts:
        with suppress(ValueError):
            yield ip_network(text)


def _endpoints(texts: tuple[str, ...] | list[str]) -> Iterator[Address]:
    for text in texts:
        with suppress(ValueError):
            yield Address.parse(text)
