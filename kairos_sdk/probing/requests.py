"""The requests with which members agree on NAT probing, and their form in the ledger. No I/O.

    {"host": "203.0.113.5", "run": 7, "symmetric": false, "bridge": false, "wanted": ["198.51.100.9"],
     "offer": ["198.51.100.9", 40012]}

A *host* is an external IPv4 address. The members that share one count as a site.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import Any, NamedTuple

from kairos_core.model import PeerId
from kairos_sdk.probing.wire import MEMBER_ID, PORTS

__all__ = ["Offer", "Request"]

MAX_WANTED = 16
"""Hosts that one request names."""

_PRIVATE = ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16")
_SPECIAL = ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "192.0.0.0/24", "224.0.0.0/3")  # RFC 6890, RFC 5771
_NOT_PUBLIC = tuple(map(IPv4Network, _PRIVATE + _SPECIAL))


class Offer(NamedTuple):
    """Invites the members at the host `target` to dial an external port of a listener."""

    target: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """One member's part in NAT probing. A member that publishes none is never probed."""

    host: str
    run: int = 0
    """A random 16-bit number for each start of the agent. A new one ends the back-off for that member."""
    is_symmetric: bool = False
    is_bridge: bool = False
    wanted: frozenset[str] = frozenset()
    """The hosts from which it asks for an offer."""
    offer: Offer | None = None

    @property
    def is_safe(self) -> bool:
        """False if acting on it would send datagrams into a private network, or to a well-known port."""
        return is_public(self.host) and (self.offer is None or self.offer.port in PORTS)


def member_id(peer: PeerId) -> bytes:
    """Return the start of a peer's public key, which identifies it where space is short."""
    return peer.public_key[:MEMBER_ID]


@lru_cache(maxsize=1024)
def is_public(host: str) -> bool:
    """Return True for a unicast IPv4 address outside the ranges of LANs and of carriers' NATs."""
    try:
        address = IPv4Address(host)
    except ValueError:
        return False
    return not any(address in network for network in _NOT_PUBLIC)


def encode_request(request: Request) -> dict[str, Any]:
    """Return the ledger entry for a request."""
    return {
        "host": request.host,
        "run": request.run,
        "symmetric": request.is_symmetric,
        "bridge": request.is_bridge,
        "wanted": sorted(request.wanted)[:MAX_WANTED],
        "offer": list(request.offer or ()),
    }


def read_requests(entries: Mapping[PeerId, Mapping[str, Any]], live: Container[PeerId]) -> dict[bytes, Request]:
    """Return the requests of the live peers by member ID. Malformed entries are skipped."""
    parsed = ((peer, _parse(entry)) for peer, entry in entries.items() if peer in live)
    return {member_id(peer): request for peer, request in parsed if request is not None}


def _parse(entry: Mapping[str, Any]) -> Request | None:
    match entry:
        case {"host": str(host), "run": int(run), "wanted": [*wanted]}:
            return Request(
                host=host,
                run=run,
                is_symmetric=entry.get("symmetric") is True,
                is_bridge=entry.get("bridge") is True,
                wanted=frozenset(each for each in wanted[:MAX_WANTED] if isinstance(each, str)),
                offer=_parse_offer(entry.get("offer")),
            )
    return None


def _parse_offer(value: object) -> Offer | None:
    match value:
        case [str(target), int(port)]:
            return Offer(target, port)
    return None
