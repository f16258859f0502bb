"""The relay's limits, each with the attack or fault that it prevents, and the connection counts per host. No I/O."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits that a relay sets for its clients.

    Anyone can generate a key and create a room, so only these limits protect the relay from abuse.
    """

    rooms: int = 10_000
    """Maximum number of rooms. Each costs 1 KB of memory."""

    members: int = 1_000
    """Maximum members per room. Each join is announced to all other members, so this bounds that work."""

    connections: int = 20_000
    """Maximum connections, including streams. Keeps the process below its file descriptor limit."""

    host: int = 2_000
    """Maximum connections per host (IPv4 address or IPv6 /64), so that one host cannot use them all. A site behind one
    address needs one per node and two per stream."""

    greeting: int = 128
    """Maximum connections per host that are still in the handshake. Limits clients that connect and send nothing. A
    site whose nodes all reconnect together may briefly exceed it; they retry."""

    hello: float = 10.0
    """Timeout in seconds for the hello, including the TLS handshake. Limits clients that send it very slowly."""

    idle: float = 60.0
    """Seconds of silence after which a member is disconnected; a PING is sent after half this time. A lower value
    removes dead nodes from their rooms sooner, but sends more PINGs."""

    rate: float = 125e6
    """Bytes per second per connection (1 Gbit/s). Faster senders are throttled, so that none can saturate the link."""

    waiting: int = MIB // 2
    """Bytes queued for one member before datagrams are dropped. A higher value loses less in bursts but adds latency:
    the default is 50 ms at 10 MB/s."""

    memory: int = 256 * MIB
    """Bytes queued for all members together. Bounds memory use when many members stop reading."""

    calls: int = 256
    """Maximum concurrent streams per room, so that one room cannot use all connections."""

    answer: float = 10.0
    """Timeout in seconds for a member to accept a stream, so that pending streams do not accumulate."""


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
