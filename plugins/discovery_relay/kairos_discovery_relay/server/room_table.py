"""Tracks the members of each room (the clients of one network). No I/O."""

from __future__ import annotations

from typing import Generic, TypeVar

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.server.limits import Limits

Link = TypeVar("Link")


class RoomTable(Generic[Link]):
    """Maps the member IDs in each room (one network's clients) to connections. An empty room is deleted."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._rooms: dict[bytes, dict[bytes, Link]] = {}
        self.members = 0

    def __len__(self) -> int:
        return len(self._rooms)

    def enter(self, room: bytes, member: bytes, link: Link) -> tuple[dict[bytes, Link], Link | None]:
        """Add a client to its network's room. Return a live view of the room, and the client's old connection if any.

        The old connection is replaced immediately, since detecting that it is dead would take a minute. This requires
        the room's key. Raises ProtocolError (relay_no_room, relay_room_full).
        """
        links = self._rooms.get(room)
        if links is None:
            if len(self._rooms) >= self._limits.rooms:
                raise ProtocolError(RelayDrop.NO_ROOM)
            links = self._rooms[room] = {}
        replaced = links.get(member)
        if replaced is None and len(links) >= self._limits.members:
            raise ProtocolError(RelayDrop.ROOM_FULL)
        links[member] = link
        self.members += replaced is None
        return links, replaced

    def leave(self, room: bytes, member: bytes, link: Link) -> bool:
        """Remove a client from its network's room. Return False, and keep the client, if it has reconnected."""
        links = self._rooms.get(room)
        if links is None or links.get(member) is not link:
            return False
        del links[member]
        self.members -= 1
        if not links:
            del self._rooms[room]
        return True

    def find(self, room: bytes, member: bytes) -> Link | None:
        """Return the connection of a member."""
        return self._rooms.get(room, {}).get(member)

    def links(self) -> list[Link]:
        """Return the connections of all members."""
        return [link for links in self._rooms.values() for link in links.values()]
