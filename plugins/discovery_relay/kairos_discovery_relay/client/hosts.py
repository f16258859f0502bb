"""Assigns a loopback address in 127.77.0.0/16 to each peer that is reached through a relay. No I/O."""

from __future__ import annotations

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop

MAX_MEMBERS = 4096
"""Maximum number of members with an address. Bounds memory use if a relay reports fake members."""

_HOSTS = (1 << 16) - 2  # without the network and broadcast addresses


class LoopbackAddresses:
    """Maps relayed peers to loopback addresses. An address does not change while the agent runs."""

    def __init__(self) -> None:
        self._hosts: dict[bytes, str] = {}
        self._members: dict[str, bytes] = {}

    def host_of(self, member: bytes) -> str:
        """Return a relayed peer's loopback address. Raises ProtocolError (relay_crowded) if the peer limit is hit."""
        if member in self._hosts:
            return self._hosts[member]
        if len(self._hosts) >= MAX_MEMBERS:
            raise ProtocolError(RelayDrop.CROWDED, "member")
        place = int.from_bytes(member) % _HOSTS
        while (host := _format(place)) in self._members:
            place = (place + 1) % _HOSTS
        self._hosts[member] = host
        self._members[host] = member
        return host

    def member_at(self, host: str) -> bytes | None:
        """Return the ID of the relayed peer that has this loopback address."""
        return self._members.get(host)


def _format(place: int) -> str:
    return f"127.77.{(place + 1) >> 8}.{(place + 1) & 255}"
