"""The facts on which a node decides about NAT probing, and the roles that follow from them. No I/O.

Each site has one listener. Members relay for one hop only, so every machine of the other site dials it. The listener's
neighbors then reach all of those through it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from kairos_sdk.probing.requests import Request

__all__ = ["View"]

GRACE = 2.0
"""Seconds without a direct path before probing starts. An open port answers sooner, and a site agrees on a listener."""

PUNCH_TIME = 12.0
"""The same if neither NAT is symmetric. Hole punching is cheaper, takes up to ten seconds, and nearly always works."""


@dataclass(frozen=True, kw_only=True)
class View:
    """A snapshot for one protocol, such as gossip. The keys are member IDs."""

    me: bytes
    own: Request
    """This node's host and kind of NAT."""
    live: Mapping[bytes, Request] = field(default_factory=dict)
    """The requests of the peers that answer on some path."""
    listed: Mapping[bytes, Request] = field(default_factory=dict)
    """The requests of the other members, from a discovery. They may be outdated."""
    indirect: frozenset[bytes] = frozenset()
    """The members to which this node has no direct path."""
    silent_hosts: frozenset[str] = frozenset()
    """The hosts at which members are listed, and none of them answers."""

    @cached_property
    def neighbors(self) -> list[Request]:
        """The requests of the other members of this site."""
        return [request for request in self.live.values() if request.host == self.own.host]

    @cached_property
    def partners(self) -> dict[bytes, Request]:
        """The requests on which this node may act: those of members at other sites, without a direct path."""
        return {
            member: request
            for member, request in {**self.listed, **self.live}.items()
            if member in self.indirect and request.host != self.own.host and request.is_safe
        }

    @cached_property
    def listeners(self) -> dict[str, bytes]:
        """The listener of each site that can have one. Bridges come last, because they do not stay."""
        requests = {**self.live, self.me: self.own}
        listeners: dict[str, bytes] = {}
        for member in sorted(requests, key=lambda member: (requests[member].is_bridge, member)):
            if not requests[member].is_symmetric:
                listeners.setdefault(requests[member].host, member)
        return listeners

    @cached_property
    def lacking(self) -> frozenset[str]:
        """The hosts from which this node needs an offer."""
        return self.silent_hosts | {
            request.host
            for member, request in self.partners.items()
            if self.listeners.get(request.host) == member and is_dialer(self.own, request)
        }


def is_dialer(one: Request, other: Request) -> bool:
    """Return True if `one` dials and `other` listens. Two members behind symmetric NATs do neither."""
    return not other.is_symmetric and (one.is_symmetric or one.host > other.host)


class Durations:
    """Measures for how long each item has been in a set without interruption."""

    def __init__(self) -> None:
        self._since: dict[Hashable, float] = {}

    def update(self, items: Iterable[Hashable], now: float) -> None:
        self._since = {item: self._since.get(item, now) for item in items}

    def of(self, item: Hashable, now: float) -> float:
        return now - self._since.get(item, now)
