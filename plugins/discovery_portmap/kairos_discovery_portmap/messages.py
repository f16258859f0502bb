"""A machine's requests to its router and the router's responses, as PCP and NAT-PMP share them. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class Protocol(IntEnum):
    """A transport protocol, by its number in the IP header."""

    UDP = 17
    TCP = 6


@dataclass(frozen=True, slots=True)
class InternalPort:
    """A port of this machine."""

    protocol: Protocol
    number: int


@dataclass(frozen=True, slots=True)
class Request:
    """Asks the router to forward an external port to an internal one for `lifetime` seconds; 0 deletes the mapping."""

    port: InternalPort
    suggested: int
    """The external port that this machine would like."""
    lifetime: int
    nonce: bytes = bytes(12)
    """A host that knows this nonce may renew and delete the mapping (PCP only)."""


@dataclass(frozen=True, slots=True)
class Response:
    """The router's response. `port` is None where it is about no mapping, `host` where it tells no external address."""

    epoch: int
    """Seconds since the router has lost its mappings, or has started."""
    refusal: str = ""
    """Why the router did not do it; "" if it did."""
    lifetime: int = 0
    """For how many seconds the mapping, or the refusal, holds."""
    port: InternalPort | None = None
    external: int = 0
    host: str | None = None
    nonce: bytes = bytes(12)
