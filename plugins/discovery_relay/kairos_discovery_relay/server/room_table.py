"""Tracks the relay's clients and their streams. The clients of one Kairos network form a "room". No I/O."""

from __future__ import annotations

from collections import Counter

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello
from kairos_discovery_relay.server.limits import Limits


class RoomTable[Link]:
    """Maps each network's client IDs to their relay connections. A network without clients is removed."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._rooms: dict[bytes, dict[bytes, Link]] = {}
        self.members = 0

    def __len__(self) -> int:
        return len(self._rooms)

    def enter(self, room: bytes, member: bytes, link: Link) -> tuple[dict[bytes, Link], Link | None]:
        """Add a client to its network. Return the network's client table, and the client's old connection if any.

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
        """Remove a client from the relay's table. If the client has reconnected, keep it and return False."""
        links = self._rooms.get(room)
        if links is None or links.get(member) is not link:
            return False
        del links[member]
        self.members -= 1
        if not links:
            del self._rooms[room]
        return True

    def find(self, room: bytes, member: bytes) -> Link | None:
        """Return a client's connection to the relay."""
        return self._rooms.get(room, {}).get(member)

    def links(self) -> list[Link]:
        """Return the relay connections of all clients."""
        return [link for links in self._rooms.values() for link in links.values()]


class PendingStreams[End]:
    """Matches the client that opens a relayed stream with the client that accepts it."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._streams: Counter[bytes] = Counter()
        self._waiting: dict[tuple[bytes, bytes, bytes], End] = {}

    def __len__(self) -> int:
        return self._streams.total()

    def open(self, hello: Hello, caller: End) -> None:
        """Add a pending stream. Raises ProtocolError (relay_busy) if there are too many or its ID is a duplicate."""
        key = (hello.room, hello.receiver, hello.call)
        if self._streams[hello.room] >= self._limits.calls or key in self._waiting:
            raise ProtocolError(RelayDrop.BUSY)
        self._waiting[key] = caller
        self._streams[hello.room] += 1

    def answer(self, hello: Hello) -> End:
        """Accept a pending stream; return the connection that requested it. Raises ProtocolError (relay_unanswered)."""
        caller = self._waiting.pop((hello.room, hello.member, hello.call), None)
        if caller is None:
            raise ProtocolError(RelayDrop.UNANSWERED)
        return caller

    def close(self, hello: Hello) -> bool:
        """Remove the stream that this hello message opened. Return True if the stream was still pending."""
        self._streams[hello.room] -= 1
        if not self._streams[hello.room]:
            del self._streams[hello.room]
        return self._waiting.pop((hello.room, hello.receiver, hello.call), None) is not None
