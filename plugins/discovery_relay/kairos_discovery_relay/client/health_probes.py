"""Finds relays that answer PINGs but do not deliver, by echoes from member to member through each relay. Pure.

    REQUEST or REPLY 2 | round u32      a datagram of the gossip's lane, where no other begins with a zero

Echoes are sent only while there is traffic to a member that is at several relays. A member of a version without echoes
answers by no relay, so that none is preferred.
"""

from __future__ import annotations

from collections.abc import Iterable

REQUEST, REPLY, SIZE = b"\0?", b"\0!", 6

ROUND = 2.0
"""Seconds between two requests, and until a reply is too late. Lowering it leaves a bad relay sooner, and takes slow
ones for bad; a round costs 2 x 22 bytes at each relay."""


class Echoes:
    """The echoes to one member."""

    def __init__(self) -> None:
        self.silent: set[str] = set()
        """The relays by which the last round was not answered."""
        self._waiting: set[str] = set()
        self._round, self._due = 0, float("-inf")

    def request_to_send(self, relays: Iterable[str], now: float) -> bytes | None:
        """Begin a round if one is due, and return the datagram to send through each of the relays."""
        if now < self._due:
            return None
        self.silent, self._waiting = self._waiting, set(relays)
        self._round, self._due = self._round + 1, now + ROUND
        return REQUEST + self._round.to_bytes(4)

    def receive(self, relay: str, data: bytes, now: float) -> bytes | None:
        """Take an echo that came through a relay; return the reply if it is a request."""
        if data.startswith(REQUEST):
            return REPLY + data[len(REQUEST) :]
        if data == REPLY + self._round.to_bytes(4) and now < self._due:
            self._waiting.discard(relay)
            self.silent.discard(relay)
        return None


def is_echo(data: bytes) -> bool:
    """Say whether a datagram of the gossip's lane is an echo."""
    return len(data) == SIZE and data.startswith((REQUEST, REPLY))
