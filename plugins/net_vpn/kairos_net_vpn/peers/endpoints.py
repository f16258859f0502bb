"""Converts peer endpoints between their text form in the ledger and Python's socket addresses.

The socket is IPv6 and also accepts IPv4 (as `::ffff:10.0.0.1`). Where the kernel has no IPv6, the socket is IPv4.
"""

from __future__ import annotations

import ipaddress
import socket

from kairos_net_vpn.peers.path import MAX_CANDIDATES
from kairos_net_vpn.peers.peer import Endpoint

_MAPPED = "::ffff:"
_DETOURS = "127.77."  # as in kairos_core.Address.is_detour, which is too slow to import here


class Endpoints:
    """Parses and formats endpoints for a socket of one address family."""

    def __init__(self, family: int) -> None:
        self._is_ipv6 = family == socket.AF_INET6

    def parse_all(self, texts: tuple[str, ...]) -> tuple[Endpoint, ...]:
        """Parse a peer's endpoints, and return the first MAX_CANDIDATES of them that this socket can reach."""
        parsed = (self.parse(text) for text in texts)
        return tuple(endpoint for endpoint in parsed if endpoint is not None)[:MAX_CANDIDATES]

    def parse(self, text: str) -> Endpoint | None:
        """Parse `10.0.0.1:7373` or `[fe80::1%eth0]:7373`. Return None when this socket cannot reach the endpoint."""
        host, _, port = text.rpartition(":")
        host, _, zone = host.strip("[]").partition("%")
        try:
            address = ipaddress.ip_address(host)
            scope = socket.if_nametoindex(zone) if zone else 0
            number = int(port)
        except ValueError, OSError:
            return None
        if not 0 < number < 65536:
            return None
        if address.version == 6:
            return (str(address), number, 0, scope) if self._is_ipv6 else None
        return (_MAPPED + str(address), number, 0, 0) if self._is_ipv6 else (str(address), number)

    def format(self, endpoint: Endpoint) -> str:
        """Format an endpoint as text that `parse` reads."""
        host = _unmapped(endpoint)
        return f"[{host}]:{endpoint[1]}" if ":" in host else f"{host}:{endpoint[1]}"

    def host_of(self, endpoint: Endpoint) -> bytes:
        """Return the part of an endpoint that rate limits apply to: the IPv4 address, or the IPv6 /64 prefix."""
        return self.address_of(endpoint)[:8]

    def address_of(self, endpoint: Endpoint) -> bytes:
        """Return an endpoint's packed IP address. This must be fast (0.5 us): it runs for each datagram of a flood."""
        host = _unmapped(endpoint)
        if ":" in host:
            return socket.inet_pton(socket.AF_INET6, host.partition("%")[0])
        return socket.inet_aton(host)

    def is_detour(self, endpoint: Endpoint) -> bool:
        """Return True if an endpoint is a special loopback address that leads to a peer through a relay server."""
        return _unmapped(endpoint).startswith(_DETOURS)

    def header_size(self, endpoint: Endpoint) -> int:
        """Return the size in bytes of the IP and UDP headers of a datagram to this endpoint."""
        return 48 if ":" in _unmapped(endpoint) else 28


def _unmapped(endpoint: Endpoint) -> str:
    host = str(endpoint[0])
    return host.removeprefix(_MAPPED)
