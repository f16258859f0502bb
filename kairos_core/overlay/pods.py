"""Assigns Kubernetes' pod networks to nodes: packets for their pods then go through the VPN without flannel. Pure.

The operator need not accept pod networks, unlike other networks behind nodes (subnets.py), because a claim counts only
for what Kubernetes gives out: a prefix of the range from which this node has one itself, of the same size, claimed by
one living node, which must be the one that flannel sends the packets to (flannel.py). In doubt the packets stay with
flannel. Packets from a claimed network are still accepted from each node that claims it: nodes read the claims at
different moments, and flannel's own tunnel checks no source.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core.model import PeerId
from kairos_core.prefixes import Prefix, is_within, read_prefixes

MAX_SHARES = 4
"""Pod networks accepted from one node's entry: Kubernetes gives a node one for IPv4 and one for IPv6. Raising it lets
one entry fill the routing tables of all nodes."""


@dataclass(frozen=True, slots=True)
class PodPrefixes:
    """A node's own pod networks (Kubernetes' podCIDRs), and the ranges from which each node of the cluster has one.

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


NO_PODS = PodPrefixes()


@dataclass(frozen=True, slots=True)
class PodClaim:
    """The pod networks that a peer claims (`shares`); `denied` are those that flannel sends to another node."""

    peer: PeerId
    shares: tuple[Prefix, ...]
    is_alive: bool
    denied: frozenset[Prefix] = frozenset()


@dataclass(frozen=True, slots=True)
class PodAssignment:
    """The pod networks of each peer: packets for `routes` go to it; from `standby` it may only send packets."""

    routes: Mapping[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    standby: Mapping[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)

    @property
    def prefixes(self) -> frozenset[Prefix]:
        return frozenset(prefix for shares in self.routes.values() for prefix in shares)


def parse_pod_prefixes(value: Any) -> PodPrefixes | None:
    """Parse the field `pods` of a node's entry, without texts that are no network; None when it has another form."""
    if not isinstance(value, Mapping):
        return None
    lists = [value.get(name, ()) for name in ("own", "ranges")]
    if not all(isinstance(texts, list | tuple) and all(isinstance(text, str) for text in texts) for texts in lists):
        return None
    own, ranges = (tuple(read_prefixes(texts[:MAX_SHARES])) for texts in lists)
    return PodPrefixes(own, ranges, has_fallback=value.get("fallback") is not False)


def assign_pods(ours: PodPrefixes, claims: Iterable[PodClaim]) -> PodAssignment:
    """Return which peer gets the packets for which pod network; none while this node has no pod network itself."""
    if not ours.own:
        return PodAssignment()
    claims = list(claims)
    # Living peers come first: a dead peer keeps a network only while no living one claims it.
    holders: dict[Prefix, list[PeerId]] = {}
    for claim in sorted(claims, key=lambda claim: not claim.is_alive):
        for prefix in _shares(claim, ours):
            if prefix not in claim.denied and (claim.is_alive or prefix not in holders):
                holders.setdefault(prefix, []).append(claim.peer)
    routes, standby = {}, {}
    for claim in claims:
        shares = _shares(claim, ours)
        routes[claim.peer] = tuple(prefix for prefix in shares if holders.get(prefix) == [claim.peer])
        standby[claim.peer] = tuple(prefix for prefix in shares if holders.get(prefix) != [claim.peer])
    return PodAssignment(routes, standby)


def halves(prefixes: Iterable[Prefix]) -> frozenset[Prefix]:
    """Return both halves of each network. The kernel prefers routes to them over flannel's route to the whole network,
    which stays as the fallback (longest prefix match)."""
    return frozenset(half for prefix in prefixes for half in prefix.subnets())


def _shares(claim: PodClaim, ours: PodPrefixes) -> tuple[Prefix, ...]:
    return tuple(prefix for prefix in dict.fromkeys(claim.shares[:MAX_SHARES]) if _is_share(prefix, ours))


def _is_share(prefix: Prefix, ours: PodPrefixes) -> bool:
    """Say whether Kubernetes may have given this network to another node: all nodes get networks of one size."""
    sizes = {own.version: own.prefixlen for own in ours.own}
    is_size = sizes.get(prefix.version) == prefix.prefixlen < prefix.max_prefixlen
    is_given = any(whole != prefix and is_within(prefix, whole) for whole in ours.ranges)
    return is_size and is_given and prefix not in ours.own
