"""Assigns Kubernetes' pod networks to nodes: packets for their pods then go through WireGuard without flannel. Pure.

A claim counts only for what Kubernetes gives out: a prefix of the range from which this node has one itself, of the
same size, claimed by one living node. Where Kubernetes routes a network through the VPN to a node (host-gw), only that
node's claim counts. In doubt the packets stay in flannel's tunnel, whose route to the whole network remains.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core import PeerId
from kairos_net_wireguard.prefixes import Prefix, is_within


@dataclass(frozen=True, slots=True)
class PodPrefixes:
    """This node's pod networks, and the ranges from which each node of the cluster has one.

    `has_fallback` is `PodNetworks.has_fallback`. It is published so that a restarted agent knows it before the engine
    has reported again.
    """

    own: tuple[Prefix, ...] = ()
    ranges: tuple[Prefix, ...] = ()
    has_fallback: bool = field(default=True, kw_only=True)

    @property
    def document(self) -> dict[str, Any]:
        """The field `pods` of the node's ledger entry."""
        document = {"own": list(map(str, self.own)), "ranges": list(map(str, self.ranges))}
        return document if self.has_fallback else {**document, "fallback": False}

    def may_be_given(self, prefix: Prefix) -> bool:
        """Say whether Kubernetes may have given this network to another node: all nodes get networks of one size."""
        sizes = {own.version: own.prefixlen for own in self.own}
        is_size = sizes.get(prefix.version) == prefix.prefixlen < prefix.max_prefixlen
        return is_size and prefix not in self.own and any(is_within(prefix, whole) for whole in self.ranges)


NO_PODS = PodPrefixes()


def assign_pods(
    ours: PodPrefixes, claims: Mapping[PeerId, tuple[Prefix, ...]], living: frozenset[PeerId]
) -> dict[PeerId, tuple[Prefix, ...]]:
    """Return the pod networks of each peer. A silent peer keeps its own while no living one claims them."""
    holders: dict[Prefix, list[PeerId]] = {}
    for peer, prefixes in sorted(claims.items(), key=lambda claim: claim[0] not in living):
        for prefix in dict.fromkeys(filter(ours.may_be_given, prefixes)):
            if peer in living or prefix not in holders:
                holders.setdefault(prefix, []).append(peer)
    assigned: dict[PeerId, tuple[Prefix, ...]] = {}
    for prefix, peers in holders.items():
        if len(peers) == 1:
            assigned[peers[0]] = (*assigned.get(peers[0], ()), prefix)
    return assigned


def halves(prefixes: Iterable[Prefix]) -> frozenset[Prefix]:
    """Return both halves of each network. The kernel prefers routes to them over flannel's route to the whole network,
    which stays as the fallback (longest prefix match)."""
    return frozenset(half for prefix in prefixes for half in prefix.subnets())
