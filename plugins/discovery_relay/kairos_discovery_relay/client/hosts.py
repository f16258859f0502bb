"""The local hosts that stand for the members of the room: each gets one of 127.77.0.0/16. Pure."""

from __future__ import annotations

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop

MAX_MEMBERS = 4096
"""Members that get a host. Stops a relay that invents members from filling our memory."""

_HOSTS = (1 << 16) - 2  # without the first and the last of the network


class DetourHosts:
    """Gives each member a host, the same one for as long as the agent runs."""

    def __init__(self) -> None:
        self._hosts: dict[bytes, str] = {}
        self._members: dict[str, bytes] = {}

    def host_of(self, member: bytes) -> str:
        """Return the host that stands for a member. Raises ProtocolError (relay_crowded) for one member too many."""
        if member in self._hosts:
            return self._hosts[member]
        if len(self._hosts) >= MAX_MEMBERS:
            raise ProtocolError(RelayDrop.CROWDED, "member")
        place = int.from_bytes(member) % _HOSTS
        while (host := _format(place)) in self._members:
            place = (place + 1) % _HOSTS
        self._hosts[member], self._members[host] = host, member
        return host

    def member_at(self, host: str) -> bytes | None:
        """Return the member for which a host stands."""
        return self._members.get(host)


def _format(place: int) -> str:
    return f"127.77.{(place + 1) >> 8}.{(place + 1) & 255}"
