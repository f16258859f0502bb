"""Makes the data plane's peers from the ledger's entries: keys, endpoints, addresses, routes. Pure.

A node's topic entry: `{"key": X25519 public key, "port": UDP port, "address": "10.1.0.7", "hosts":
["192.0.2.7"], "records": 2, "ipv6": true, "routes": ["192.168.5.0/24"], "seen": ["203.0.113.5:40012"], "pods":
{"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]}}`. It is signed by its author, so the key is bound to the
identity. The peer's addresses inside the tunnel come from the leases, not from this entry. The networks behind the peer
come from the entry, as far as this node's policy allows (routing/subnets.py), and so do its pods' (routing/pods.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any

from kairos_core import MAX_ROUTES, Address, PeerId, PeerLink
from kairos_net_vpn.dataplane.messages import SetPeer
from kairos_net_vpn.host.lan import ConnectedNetwork
from kairos_net_vpn.host.prefixes import Prefix, Prefixes
from kairos_net_vpn.members.ula import ula_address
from kairos_net_vpn.peers.path import MAX_CANDIDATES
from kairos_net_vpn.routing.flannel import Ip
from kairos_net_vpn.routing.pods import (
    NO_PODS,
    PodAssignment,
    PodClaim,
    PodPrefixes,
    assign_pods,
    parse_pod_prefixes,
    read_prefixes,
)
from kairos_net_vpn.routing.subnets import MAX_OFFERED, RouteFilter, SubnetAssignment, SubnetOffer, assign_subnets

VPN_TOPIC = "vpn"
RECORD_VERSION = 2
"""The version of the record format that a node opens. A peer whose entry has another gets WireGuard's own packets."""
KEY_SIZE = 32
MAX_ENTRY_SEEN = 2
"""Endpoints accepted from the field `seen` of one entry. Raising it lets one entry send us to more strange hosts."""
MAX_ENTRY_HOSTS = 8
"""Addresses accepted from the field `hosts` of one entry. Raising it lets one entry send us to more strange hosts."""
ROUTED_KEEPALIVE = 15.0
"""Seconds between two keepalives to a peer beyond a router, each 60 bytes with its headers. A router with NAT or a
firewall forgets a mapping that is not used: some after 20 s, though RFC 4787 wants two minutes. Raising it loses the
first packets behind more of them."""
NEIGHBORS = 4
"""Peers on each side of this node, in the order of public keys, to which it opens tunnels in advance; they show whether
the VPN works, and can relay. Other tunnels within a LAN open on demand, which delays their first packet by one round
trip. Tunnels across a router always open in advance, because both ends must send to get through a NAT."""


@dataclass(frozen=True, slots=True)
class VpnEntry:
    """A node's entry of the topic `vpn`, checked. Without a port the node is not reachable now, but keeps its key."""

    key: bytes
    port: int | None
    hosts: tuple[str, ...]
    records: bool = False
    has_ipv6: bool = False
    routes: tuple[str, ...] = ()
    seen: tuple[Address, ...] = ()
    pods: PodPrefixes = NO_PODS


@dataclass(frozen=True, slots=True)
class RoutePolicy:
    """The operator's settings for networks behind nodes."""

    accepted: tuple[Prefix, ...] = ()  # accept_routes
    router: IPv4Address | None = None  # env.ROUTER
    offered: tuple[Prefix, ...] = ()  # routes: what this node offers


@dataclass(frozen=True, slots=True)
class RosterView:
    """The inputs of `make_roster`: what the ledger and this machine say at one moment."""

    me: PeerId
    own_key: bytes
    own_hosts: frozenset[str]
    pool: IPv4Network
    entries: Mapping[PeerId, Mapping[str, Any]]
    links: tuple[PeerLink, ...]
    leases: Mapping[IPv4Address, PeerId]
    ula: IPv6Network | None = None
    policy: RoutePolicy = RoutePolicy()
    networks: tuple[ConnectedNetwork, ...] = ()
    routed: frozenset[Prefix] = frozenset()  # the routes into the tunnel that the last roster led to
    pods: PodPrefixes = NO_PODS
    pod_nodes: Mapping[Ip, Ip] = field(default_factory=dict)  # flannel's node by first address of its pods
    other_clusters: frozenset[PeerId] = frozenset()  # nodes of other clusters, whose pods may have the same addresses
    detours: Mapping[PeerId, Address] = field(default_factory=dict)  # to the VPN of peers that a relay reaches
    psk: bytes | None = field(default=None, repr=False)  # among nodes: it changes with the network's secret


@dataclass(frozen=True, slots=True)
class Roster:
    """The data plane's peers by public key, and which of them carries which networks and pods."""

    peers: Mapping[bytes, SetPeer]
    unusable: frozenset[PeerId]
    """The nodes whose entries are malformed."""
    subnets: SubnetAssignment
    pods: PodAssignment
    live: frozenset[bytes] = field(default=frozenset(), kw_only=True)
    """The public keys of the peers that are alive."""


def make_roster(view: RosterView) -> Roster:
    """Return this node's peers. The same view gives the same roster.

    Two nodes may publish one public key. Only the owner has the private key, so both entries become one peer: the
    copyist gains nothing by it, and the owner loses nothing.
    """
    links = {link.peer: link for link in view.links}
    parsed = {peer: parse_entry(value) for peer, value in sorted(view.entries.items()) if peer != view.me}
    usable = {peer: entry for peer, entry in parsed.items() if entry is not None and entry.key != view.own_key}
    subnets = _assign_subnets(usable, links, view)
    leases = _leases_by_peer(view)
    pods = _assign_pods(usable, links, leases, view)
    inputs = _Inputs(view, subnets, pods, links, leases, _inside(view, subnets, pods))
    peers: dict[bytes, SetPeer] = {}
    for peer, entry in usable.items():
        found = _make_peer(peer, entry, inputs)
        peers[entry.key] = _merge(peers[entry.key], found) if entry.key in peers else found
    live = frozenset(key for key, peer in peers.items() if peer.eager)
    for key in _on_demand(view.own_key, [key for key in live if peers[key].records and not peers[key].keepalive]):
        peers[key] = replace(peers[key], eager=False)
    return Roster(peers, frozenset(parsed.keys() - usable.keys()), subnets, pods, live=live)


def _on_demand(own_key: bytes, local_keys: Iterable[bytes]) -> list[bytes]:
    """Return the peers in this LAN that are not among this node's NEIGHBORS."""
    ring = sorted(local_keys, key=lambda key: (key < own_key, key))
    return ring[NEIGHBORS:-NEIGHBORS]


@dataclass(frozen=True, slots=True)
class _Inputs:
    """The view, and tables made from it once for all peers: there may be a thousand."""

    view: RosterView
    subnets: SubnetAssignment
    pods: PodAssignment
    links: Mapping[PeerId, PeerLink]
    leases: Mapping[PeerId, list[IPv4Address]]
    inside: Prefixes[bool]


def _leases_by_peer(view: RosterView) -> dict[PeerId, list[IPv4Address]]:
    by_peer: dict[PeerId, list[IPv4Address]] = {}
    for address, holder in sorted(view.leases.items()):
        by_peer.setdefault(holder, []).append(address)
    return by_peer


def _inside(view: RosterView, subnets: SubnetAssignment, pods: PodAssignment) -> Prefixes[bool]:
    """Return a table of all prefixes that are reached through the tunnel: nodes, networks behind them, and pods."""
    nodes = (view.pool,) if view.ula is None else (view.pool, view.ula)
    return Prefixes(dict.fromkeys((*subnets.prefixes, *pods.prefixes, *nodes), True))


def _assign_pods(
    entries: Mapping[PeerId, VpnEntry],
    links: Mapping[PeerId, PeerLink],
    leases: Mapping[PeerId, list[IPv4Address]],
    view: RosterView,
) -> PodAssignment:
    """Assign the pod networks that nodes of this cluster claim, and flannel does not send elsewhere."""
    claims = []
    for peer, entry in entries.items():
        if entry.pods.own and peer not in view.other_clusters:
            own = [address for lease in leases.get(peer, ()) for address in _addresses(lease, entry, view)]
            flannel_nodes = {prefix: view.pod_nodes.get(prefix.network_address) for prefix in entry.pods.own}
            denied = frozenset(prefix for prefix, node in flannel_nodes.items() if node is not None and node not in own)
            claims.append(PodClaim(peer, entry.pods.own, _is_alive(links.get(peer)), denied))
    return assign_pods(view.pods, claims)


def _assign_subnets(
    entries: Mapping[PeerId, VpnEntry], links: Mapping[PeerId, PeerLink], view: RosterView
) -> SubnetAssignment:
    """Assign the networks that nodes offer. It costs nothing where no node offers any, which is the rule."""
    router = view.leases.get(view.policy.router) if view.policy.router is not None else None
    offering = {peer: entry.routes for peer, entry in entries.items() if entry.routes or peer == router}
    share = max(1, min(MAX_ROUTES, MAX_OFFERED // max(1, len(offering))))
    offers = [
        SubnetOffer(peer, tuple(read_prefixes(routes[:share])), _is_alive(links.get(peer)), is_router=peer == router)
        for peer, routes in offering.items()
    ]
    return assign_subnets(offers, _route_filter(view)) if offers else SubnetAssignment()


def _route_filter(view: RosterView) -> RouteFilter:
    barred: list[tuple[Prefix, str]] = [(view.pool, "the VPN's own addresses")]
    barred += [(view.ula, "the VPN's own addresses")] if view.ula is not None else []
    barred += [(route, "which this node offers itself") for route in view.policy.offered if route.prefixlen]
    barred += [(each.prefix, f"a network of this machine ({each.interface})") for each in view.networks]
    # An address behind one of our own routes is no underlay address: gossip reached that peer through the tunnel.
    routed = Prefixes(dict.fromkeys(view.routed, True))
    underlay = {}
    for link in view.links:
        address = _parse_address(link.address.host.partition("%")[0]) if link.address is not None else None
        if address is not None and not routed.find(address.packed):
            underlay[address] = link.peer
    return RouteFilter(view.policy.accepted, tuple(barred), underlay)


def _is_alive(link: PeerLink | None) -> bool:
    return link.alive if link is not None else True


def parse_entry(value: Mapping[str, Any]) -> VpnEntry | None:
    """Parse a node's entry of the topic `vpn`; None when it is malformed. Fields of later versions are ignored."""
    key, port, hosts = value.get("key"), value.get("port"), value.get("hosts", ())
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


def _parse_seen(texts: Any) -> Iterator[Address]:
    """Yield the endpoints at which other nodes see this node's datagrams; skip texts that are no endpoint."""
    for text in texts[:MAX_ENTRY_SEEN] if isinstance(texts, list | tuple) else ():
        with suppress(ValueError):
            if isinstance(text, str):
                yield Address.parse(text)


def _make_peer(peer: PeerId, entry: VpnEntry, inputs: _Inputs) -> SetPeer:
    link, leases = inputs.links.get(peer), inputs.leases.get(peer, ())
    subnets, pods = inputs.subnets, inputs.pods
    detour = [inputs.view.detours[peer]] if entry.port is not None and peer in inputs.view.detours else []
    direct = list(_endpoints(entry, link, inputs))[: MAX_CANDIDATES - len(detour)]
    return SetPeer(
        key=entry.key,
        endpoints=tuple(map(str, (*direct, *detour))),
        addresses=tuple(str(address) for lease in leases for address in _addresses(lease, entry, inputs.view)),
        eager=_is_alive(link),
        psk=inputs.view.psk,
        routes=tuple(map(str, subnets.routes.get(peer, ()))),
        standby=tuple(map(str, (*subnets.standby.get(peer, ()), *pods.standby.get(peer, ())))),
        records=entry.records,
        keepalive=ROUTED_KEEPALIVE if _is_routed(link, inputs.view) else 0.0,
        pods=tuple(map(str, pods.routes.get(peer, ()))),
    )


def _is_routed(link: PeerLink | None, view: RosterView) -> bool:
    """Say whether datagrams to a living peer leave the networks of this machine."""
    if link is None or not link.alive or link.address is None:
        return False
    host = _parse_address(link.address.host.partition("%")[0])
    return host is not None and not any(host in network.prefix for network in view.networks)


def _addresses(lease: IPv4Address, entry: VpnEntry, view: RosterView) -> Iterator[IPv4Address | IPv6Address]:
    yield lease
    if entry.has_ipv6 and view.ula is not None:
        yield ula_address(view.ula, lease)


def _endpoints(entry: VpnEntry, link: PeerLink | None, inputs: _Inputs) -> Iterable[Address]:
    """Return the endpoints to try, in this order: gossip's address of the peer, its LAN addresses, those in `seen`."""
    if entry.port is None:
        return ()
    hosts = [host for host in entry.hosts if _is_of_peer(host, inputs)]
    reached = link.address if link is not None else None
    if reached is not None and not reached.is_detour and _is_underlay(reached.host, inputs.inside):
        hosts.insert(0, reached.host)
    places = [Address(host, entry.port) for host in dict.fromkeys(hosts)][: MAX_CANDIDATES - len(entry.seen)]
    return [*places, *(place for place in entry.seen if _is_of_peer(place.host, inputs) and place not in places)]


def _is_of_peer(host: str, inputs: _Inputs) -> bool:
    """Say whether a published address can be the peer's, and not this machine's own (every docker0 is 172.17.0.1)."""
    address = _parse_address(host)
    if address is None or host in inputs.view.own_hosts or not _is_underlay(host, inputs.inside):
        return False
    return not (address.is_loopback or address.is_link_local)


def _is_underlay(host: str, inside: Prefixes[bool]) -> bool:
    """Say whether a host is a unicast IP address outside the VPN: with one inside, the tunnel would carry itself."""
    address = _parse_address(host)
    if address is None or address.is_multicast or address.is_unspecified:
        return False
    return not inside.find(address.packed)


@lru_cache(maxsize=4096)
def _parse_address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


def _merge(one: SetPeer, other: SetPeer) -> SetPeer:
    """Return one peer for two entries with the same public key."""
    return SetPeer(
        key=one.key,
        endpoints=tuple(dict.fromkeys(one.endpoints + other.endpoints))[:MAX_CANDIDATES],
        addresses=tuple(dict.fromkeys(one.addresses + other.addresses)),
        eager=one.eager or other.eager,
        psk=one.psk,
        routes=tuple(dict.fromkeys(one.routes + other.routes)),
        standby=tuple(dict.fromkeys(one.standby + other.standby)),
        records=one.records and other.records,
        keepalive=max(one.keepalive, other.keepalive),
        pods=tuple(dict.fromkeys(one.pods + other.pods)),
    )
