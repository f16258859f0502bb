"""Counts the relayed streams of each network (room), and tracks those that are not yet accepted. No I/O."""

from __future__ import annotations

from collections import Counter
from typing import Generic, TypeVar

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import Hello
from kairos_discovery_relay.server.limits import Limits

End = TypeVar("End")


class PendingStreams(Generic[End]):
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
