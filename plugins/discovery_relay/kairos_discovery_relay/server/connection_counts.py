"""Counts the relay's connections per host. No I/O."""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv6Address, ip_address

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.server.limits import Limits


def host_of(address: str) -> str:
    """Return the address that per-host limits apply to: the IPv4 address, or the IPv6 /64 (one host may own it all)."""
    found = ip_address(address.partition("%")[0])
    if not isinstance(found, IPv6Address):
        return str(found)
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(IPv6Address(int(found) >> 64 << 64))


class ConnectionCounts:
    """Counts each host's connections: all of them, and those that are still in the handshake."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._all: Counter[str] = Counter()
        self._in_handshake: Counter[str] = Counter()
        self.connections = 0

    def arrive(self, host: str) -> None:
        """Count a new connection. Raises ProtocolError (relay_crowded) if it would exceed a connection limit."""
        limits = self._limits
        is_crowded = self._in_handshake[host] >= limits.greeting or self._all[host] >= limits.host
        if is_crowded or self.connections >= limits.connections:
            raise ProtocolError(RelayDrop.CROWDED, host)
        self._all[host] += 1
        self._in_handshake[host] += 1
        self.connections += 1

    def greet(self, host: str) -> None:
        """Record that a connection's handshake has finished or failed."""
        _decrement(self._in_handshake, host)

    def leave(self, host: str) -> None:
        """Record that a connection has closed. The end of its handshake must already be recorded (see `greet`)."""
        _decrement(self._all, host)
        self.connections -= 1


def _decrement(counter: Counter[str], host: str) -> None:
    counter[host] -= 1
    if not counter[host]:
        del counter[host]  # otherwise the counter would grow with every new host
