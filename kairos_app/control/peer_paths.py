"""Describes how this node reaches each peer. It reports the VPN's path if there is one, otherwise the gossip path."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any

from kairos_app.health.peer_paths import PathFacts, PeerPath, explain_path
from kairos_core.agent.agent import Node
from kairos_core.gossip.membership import MemberState
from kairos_core.host.lan_addresses import LanAddress, lan_addresses
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import Address, PeerId

_VIA_RELAY_SERVER = "relay p2p.relays"
"""The path that a network reports for a relayed address, since it does not know which relay is used."""

_PRIVATE = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))
"""The ranges of LANs (RFC 1918, RFC 4193)."""


def find_paths(node: Node, states: Iterable[Mapping[str, Any]]) -> dict[PeerId, PeerPath]:
    """Return how this node reaches each live peer. `states` holds the state of each network plugin."""
    tunnels = dict(_tunnels(states))
    entries = node.reconciler.look().nodes
    lan = lan_addresses()
    ours = node.nat_traversal.reachability(node.port) or ""
    paths = {}
    for member in node.driver.gossip.membership.alive():
        if member.peer in entries:
            endpoint, relay = _next_hop(node, member, tunnels.get(str(member.peer), {}))
            is_near = endpoint is not None and _is_near(endpoint, lan)
            facts = PathFacts(
                endpoint, relay, is_near, entries[member.peer].addresses, ours, _nat_of(node, member.peer)
            )
            paths[member.peer] = explain_path(facts)
    return paths


def reaches_privately(node: Node, peers: Collection[PeerId]) -> bool:
    """Return True if one of these peers answers in this machine's LAN, or at a private address that is routed from it.

    The subnets alone cannot tell, because most homes have the same one.
    """
    lan = lan_addresses()
    members = (member for member in node.driver.gossip.membership.alive() if member.peer in peers)
    endpoints = filter(None, (_next_hop(node, member, {})[0] for member in members))
    return any(_is_private(each) or _is_near(each, lan) for each in endpoints)


def _is_private(endpoint: Address) -> bool:
    with suppress(ValueError):  # a host name
        return any(ip_address(endpoint.host) in network for network in _PRIVATE)
    return False


def _is_near(endpoint: Address, lan: Sequence[LanAddress]) -> bool:
    return endpoint.is_loopback or any(own.is_near(endpoint) for own in lan)


def _tunnels(states: Iterable[Mapping[str, Any]]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the peer id and tunnel details of each peer that a network plugin reports."""
    for state in states:
        rows = state.get("members")
        for row in rows if isinstance(rows, list) else ():
            if isinstance(row, dict):
                yield str(row.get("peer")), row


def _next_hop(node: Node, member: MemberState, tunnel: Mapping[str, Any]) -> tuple[Address | None, str]:
    """Return the address at which a peer is directly reachable or, for a relayed peer, the name of its relay."""
    path = str(tunnel.get("path"))
    address = member.address
    if path == "direct":
        with suppress(ValueError):
            return Address.parse(str(tunnel.get("endpoint"))), ""
    if path.startswith("relay ") and path != _VIA_RELAY_SERVER:
        return None, path.removeprefix("relay ")
    if path == _VIA_RELAY_SERVER or (address is not None and address.is_detour):
        return None, node.nat_traversal.relay_to(member.peer) or "a disconnected relay"
    if member.witness is not None and (witness := node.reconciler.look().nodes.get(member.witness.peer)):
        return None, witness.name
    return address if member.direct_at > 0 else None, ""  # an address that has never answered is only a candidate


def _nat_of(node: Node, peer: PeerId) -> str:
    entry = node.driver.get(PEERS, str(peer))
    nat = entry.content.get("nat") if entry is not None and isinstance(entry.content, dict) else None
    return nat if isinstance(nat, str) else ""
