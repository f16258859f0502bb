"""Assigns Kubernetes pod networks to nodes, so that pod traffic uses the VPN directly, without flannel. No I/O.

Unlike subnet routes (`subnets.py`), pod networks need no approval, because a claim is valid only if Kubernetes could
have assigned it. The prefix must be in the same range as this node's and have the same size. Exactly one live node must
claim it, and Kubernetes must not route it to another node. Otherwise the traffic stays with flannel. Packets from a
claimed network are still accepted from every node that claims it: nodes read the claims at different times, and
flannel's tunnel does not check source addresses either.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kairos_core.model import PeerId
from kairos_core.net.prefixes import Prefix, is_within, read_prefixes

MAX_SHARES = 4
"""Pod networks accepted from one node; Kubernetes assigns one for IPv4 and one for IPv6. The limit keeps one entry from
filling every node's routing table."""


@dataclass(frozen=True, slots=True)
class PodPrefixes:
    """A node's pod networks (its podCIDRs), and the cluster's ranges from which they are allocated.

    `has_fallback` is `PodNetworks.has_fallback`. It is published so that a restarted agent knows it before the engine
    has reported again.
    """

    own: tuple[Prefix, ...] = ()
    ranges: tuple[Prefix, ...] = ()
    has_fallback: bool = True

    @property
    def document(self) -> dict[str, Any]:
        """The field `pods` of the node's ledger entry."""
        document = {"own": list(map(str, self.own)), "ranges": list(map(str, self.ranges))}
        return document if self.has_fallback else {**document, "fallback": False}


NO_PODS = PodPrefixes()


@dataclass(frozen=True, slots=True)
class PodClaim:
    """The pod networks (`shares`) that a peer has published as its own.

    `denied` lists the networks among them that flannel routes to a different node.
    """

    peer: PeerId
    shares: tuple[Prefix, ...]
    is_alive: bool
    denied: frozenset[Prefix] = frozenset()


@dataclass(frozen=True, slots=True)
class PodAssignment:
    """The pod networks of each peer.

    Traffic to the networks in `routes` is sent to the peer. Traffic from those in `standby` is only accepted from it.
    """

    routes: Mapping[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)
    standby: Mapping[PeerId, tuple[Prefix, ...]] = field(default_factory=dict)

    @property
    def prefixes(self) -> frozenset[Prefix]:
        return frozenset(prefix for shares in self.routes.values() for prefix in shares)


def parse_pod_prefixes(value: Any) -> PodPrefixes | None:
    """Parse the field `pods` of a node's entry, skipping invalid networks. Return None if its structure is wrong."""
    if not isinstance(value, Mapping):
        return None
    lists = [value.get(name, ()) for name in ("own", "ranges")]
    if not all(isinstance(texts, list | tuple) and all(isinstance(text, str) for text in texts) for texts in lists):
        return None
    own, ranges = (tuple(read_prefixes(texts[:MAX_SHARES])) for texts in lists)
    return PodPrefixes(own, ranges, has_fallback=value.get("fallback") is not False)


def assign_pods(ours: PodPrefixes, claims: Iterable[PodClaim]) -> PodAssignment:
    """Decide which peer receives each pod network's traffic. The result is empty while this node has no pod network."""
    if not ours.own:
        return PodAssignment()
    claims = list(claims)
    # Live peers come first: a dead peer keeps a network only while no live peer claims it.
    holders: dict[Prefix, list[PeerId]] = {}
    for claim in sorted(claims, key=lambda claim: not claim.is_alive):
        for prefix in _valid_claims(claim, ours):
            if prefix not in claim.denied and (claim.is_alive or prefix not in holders):
                holders.setdefault(prefix, []).append(claim.peer)
    routes = {}
    standby = {}
    for claim in claims:
        shares = _valid_claims(claim, ours)
        routes[claim.peer] = tuple(prefix for prefix in shares if holders.get(prefix) == [claim.peer])
        standby[claim.peer] = tuple(prefix for prefix in shares if holders.get(prefix) != [claim.peer])
    return PodAssignment(routes, standby)


def halves(prefixes: Iterable[Prefix]) -> frozenset[Prefix]:
    """Split each pod network into two halves.

    Routes to the halves win by longest-prefix match, while flannel's route to the whole network stays as the fallback.
    """
    return frozenset(half for prefix in prefixes for half in prefix.subnets())


def _valid_claims(claim: PodClaim, ours: PodPrefixes) -> tuple[Prefix, ...]:
    return tuple(prefix for prefix in dict.fromkeys(claim.shares[:MAX_SHARES]) if _could_be_assigned(prefix, ours))


def _could_be_assigned(prefix: Prefix, ours: PodPrefixes) -> bool:
    """Return True if Kubernetes could have assigned this pod network to another node. All podCIDRs have one size."""
    sizes = {own.version: own.prefixlen for own in ours.own}
    is_size = sizes.get(prefix.version) == prefix.prefixlen < prefix.max_prefixlen
    is_given = any(whole != prefix and is_within(prefix, whole) for whole in ours.ranges)
    return is_size and is_given and prefix not in ours.own
