"""Reads from the ledger which Services other clusters share. The ledger entries are untrusted. No I/O.

Each master publishes `{"services": {NAME: [[port name, protocol, port, node port], …]}, "current": bool}`. An entry
contains no address: the reader uses the VPN leases of the author's cluster, so no share can point outside the VPN.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network, ip_address
from itertools import islice
from typing import Any, NamedTuple

from kairos_core import Member, PeerId, Role

TOPIC = "shares"
"""The topic in which each master lists the shared `services`, with ports as `[name, protocol, port, node port]`."""

MAX_SERVICES = 64
"""Maximum shared Services per cluster. With MAX_CLUSTERS, it stops a member from filling other clusters' datastores."""

MAX_CLUSTERS = 32
"""Maximum number of clusters whose shares are imported; each gets a namespace."""

MAX_PORTS = 16
"""Maximum ports of one shared Service. Each adds kube-proxy rules on every importing node."""

MAX_ENDPOINTS = 16
"""Maximum endpoint nodes per remote cluster. A higher value spreads the load, but adds kube-proxy rules."""

_LABEL = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")


class SharedPort(NamedTuple):
    """A Service port and its node port."""

    name: str
    protocol: str
    port: int
    node_port: int


@dataclass(frozen=True, slots=True)
class Share:
    """A Service of another cluster, and the VPN addresses of that cluster's nodes."""

    cluster: str
    name: str
    ports: tuple[SharedPort, ...]
    addresses: tuple[str, ...]


def is_namespace(cluster: str) -> bool:
    """Return True if a network ID can be a namespace name: it must be an RFC 1123 label, and not a reserved name."""
    return _is_label(cluster) and cluster not in ("default", "svc") and not cluster.startswith("kube-")


def read_shares(
    entries: Mapping[PeerId, Mapping[str, Any]], members: Sequence[Member], own: str, pool: IPv4Network
) -> list[Share]:
    """Return the valid Services that other clusters share.

    `own` is the name of this cluster. All masters get the same result.
    """
    by_cluster = _entries_by_cluster(entries, members, own)
    shares: list[Share] = []
    for cluster in sorted(by_cluster)[:MAX_CLUSTERS]:
        addresses = _addresses([each for each in members if each.cluster == cluster], pool)
        shares += [Share(cluster, name, ports, addresses) for name, ports in _services(by_cluster[cluster])]
    return shares


def clusters_over_limit(entries: Mapping[PeerId, Mapping[str, Any]], members: Sequence[Member], own: str) -> list[str]:
    """Return the clusters whose Services `read_shares` leaves out."""
    return sorted(_entries_by_cluster(entries, members, own))[MAX_CLUSTERS:]


def _entries_by_cluster(
    entries: Mapping[PeerId, Mapping[str, Any]], members: Sequence[Member], own: str
) -> dict[str, Mapping[str, Any]]:
    """Return the entry that counts for each other cluster that shares something."""
    authors = [each for each in members if each.peer in entries and each.cluster != own and is_namespace(each.cluster)]
    # For each cluster, the author that sorts last wins. It may be a dead master, since its workers still serve.
    authors.sort(key=lambda each: (each.alive, entries[each.peer].get("current") is True, each.peer))
    by_cluster = {author.cluster: entries[author.peer] for author in authors}
    return {cluster: entry for cluster, entry in by_cluster.items() if entry.get("services")}


def _addresses(members: Sequence[Member], pool: IPv4Network) -> tuple[str, ...]:
    """Return the VPN addresses of a cluster's live nodes. If none seems alive, as after startup, return them all."""
    leased = [each for each in members if each.is_in_vpn and each.address and ip_address(each.address) in pool]
    nodes = [each for each in leased if each.role not in (None, Role.NONE)]
    chosen = [each for each in nodes if each.alive] or nodes
    return tuple(sorted(str(each.address) for each in chosen)[:MAX_ENDPOINTS])


def _services(entry: Mapping[str, Any]) -> Iterator[tuple[str, tuple[SharedPort, ...]]]:
    services = entry.get("services")
    for name, listed in islice(services.items(), MAX_SERVICES) if isinstance(services, dict) else ():
        if _is_label(name) and name[0].isalpha() and (ports := _ports(listed)):
            yield name, ports


def _ports(listed: object) -> tuple[SharedPort, ...]:
    """Return the ports of a Service, or an empty tuple if Kubernetes would reject them."""
    if not isinstance(listed, list) or len(listed) > MAX_PORTS or not all(map(_is_port, listed)):
        return ()
    ports = tuple(SharedPort(*each) for each in listed)
    names = {each.name for each in ports}
    numbers = {(each.protocol, each.port) for each in ports}
    is_distinct = len(names) == len(numbers) == len(ports)
    return ports if is_distinct and (len(ports) == 1 or "" not in names) else ()


def _is_port(fields: object) -> bool:
    match fields:
        case [name, "TCP" | "UDP" | "SCTP", port, node_port] if name == "" or _is_label(name):
            return all(type(number) is int and 0 < number < 65536 for number in (port, node_port))
    return False


def _is_label(text: object) -> bool:
    return isinstance(text, str) and _LABEL.fullmatch(text) is not None
