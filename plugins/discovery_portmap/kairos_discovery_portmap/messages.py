"""The requests and responses that PCP and NAT-PMP have in common. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class Protocol(IntEnum):
    """A transport protocol, by its number in the IP header."""

    UDP = 17
    TCP = 6


@dataclass(frozen=True, slots=True)
class InternalPort:
    """A local TCP or UDP port for which a mapping is requested."""

    protocol: Protocol
    number: int


@dataclass(frozen=True, slots=True)
class Request:
    """A request to map an external port to an internal one for `lifetime` seconds. Lifetime 0 deletes the mapping."""

    port: InternalPort
    suggested: int
    """The preferred external port."""
    lifetime: int
    nonce: bytes = bytes(12)
    """A host that knows this nonce may renew and delete the mapping (PCP only)."""


@dataclass(frozen=True, slots=True)
class Response:
    """The router's response. `port` is None if it names no mapping; `host` is None if it has no external address."""

    epoch: int
    """Seconds since the router started or last lost its mappings."""
    refusal: str = ""
    """Why the router refused the request; "" on success."""
    lifetime: int = 0
    """Seconds for which the mapping, or the refusal, is valid."""
    port: InternalPort | None = None
    external: int = 0
    host: str | None = None
    nonce: bytes = bytes(12)
